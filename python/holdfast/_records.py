"""``dataclass``, for the frozen classes that every import of the package defines.

The standard decorator compiles six methods for each class. That takes longer than importing most
modules, and a program uses few of the package's sixty classes. Here it only collects the fields.
Five methods are closures, and ``__init__`` is compiled at its first use. Type checkers see the
standard decorator.

Invariant: compiling takes no lock and needs no module, and it may be interrupted or run twice. So
it is safe in a signal handler, after a fork, and while the interpreter ends. The standard decorator
is not: it reads ``sys.modules``.
"""

from __future__ import annotations

import dataclasses
import sys
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Callable

__all__ = ["dataclass"]

if TYPE_CHECKING:
    from dataclasses import dataclass
else:

    def dataclass(cls: type | None = None, /, *, frozen: bool = False) -> Any:
        """As ``dataclasses.dataclass``.

        A frozen class has at least one field, no default factory, and no dataclass as its base.
        """
        return _freeze if frozen else dataclasses.dataclass(cls)


def _freeze(cls: Any) -> Any:
    dataclasses.dataclass(init=False, repr=False, eq=False)(cls)
    params = cls.__dataclass_params__
    params.init = params.repr = params.eq = params.frozen = True
    for name, method in {"__init__": _Uncompiled(cls), **_methods(cls)}.items():
        if name in vars(cls):
            raise TypeError(f"{cls.__name__} defines {name}; use dataclasses.dataclass")
        setattr(cls, name, method)
    return cls


def _methods(cls: Any) -> dict[str, Callable[..., object]]:
    fields = dataclasses.fields(cls)
    compared = attrgetter(*(field.name for field in fields if field.compare))

    def show(self: object) -> str:
        shown = (f"{field.name}={getattr(self, field.name)!r}" for field in fields if field.repr)
        return f"{type(self).__qualname__}({', '.join(shown)})"

    def equals(self: object, other: object) -> object:
        is_alike = other.__class__ is self.__class__
        return compared(self) == compared(other) if is_alike else NotImplemented

    def assign(self: object, name: str, value: object) -> None:
        if type(self) is cls or name in cls.__dataclass_fields__:
            raise dataclasses.FrozenInstanceError(f"cannot assign to field {name!r}")
        super(cls, self).__setattr__(name, value)

    def delete(self: object, name: str) -> None:
        if type(self) is cls or name in cls.__dataclass_fields__:
            raise dataclasses.FrozenInstanceError(f"cannot delete field {name!r}")
        super(cls, self).__delattr__(name)

    return {
        "__repr__": show,
        "__eq__": equals,
        "__hash__": lambda self: hash(compared(self)),
        "__setattr__": assign,
        "__delattr__": delete,
    }


class _Uncompiled:
    """Stands in for ``__init__`` until it is looked up."""

    def __init__(self, cls: Any) -> None:
        self._cls = cls
        self._fields = dataclasses.fields(cls)
        # `typing.get_type_hints` resolves the annotations there.
        self._globals = vars(sys.modules[cls.__module__])

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        cls, fields = self._cls, self._fields
        lines = [f"def __init__(self, {', '.join(field.name for field in fields)}):"]
        lines += [f"self.__dict__[{field.name!r}] = {field.name}" for field in fields]
        if hasattr(cls, "__post_init__"):
            lines.append("self.__post_init__()")
        compiled: dict[str, Any] = {}
        exec("\n    ".join(lines), self._globals, compiled)
        init = compiled["__init__"]
        init.__qualname__ = f"{cls.__qualname__}.__init__"
        init.__annotations__ = {**{field.name: field.type for field in fields}, "return": None}
        defaults = (field.default for field in fields)
        init.__defaults__ = tuple(one for one in defaults if one is not dataclasses.MISSING)
        cls.__init__ = init
        return init.__get__(instance, owner)
