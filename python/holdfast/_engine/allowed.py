"""Loads pickles that use only allowed names, for variables and stored objects.

A pickle runs code only by calling what it names. So each name is checked before it is imported.
"""

from __future__ import annotations

import enum
import io
import pickle
import sys
from collections.abc import Iterable
from typing import Any

from holdfast._engine import arguments

_HARMLESS = frozenset(
    {
        "_codecs.encode",
        "builtins.bytearray",
        "builtins.complex",
        "builtins.frozenset",
        "builtins.object",
        "builtins.range",
        "builtins.set",
        "builtins.slice",
        "collections.Counter",
        "collections.OrderedDict",
        "collections.deque",
        "copyreg.__newobj__",
        "copyreg.__newobj_ex__",
        "copyreg._reconstructor",
        "datetime.date",
        "datetime.datetime",
        "datetime.time",
        "datetime.timedelta",
        "datetime.timezone",
        "decimal.Decimal",
        "holdfast.persistence.envelope.Envelope",
        "uuid.UUID",
    }
)
"""Names that every list allows, because they only create values."""
_GETATTR = "builtins.getattr"


class NotAllowedError(Exception):
    """A pickle uses a name that is not allowed."""

    def __init__(self, name: str) -> None:
        self.name = name
        super().__init__(name)

    def __str__(self) -> str:
        return f"it uses {self.name}, which is not allowed"


class Allowed:
    """The names that pickles may use.

    ``package.module.Name`` allows exactly that name, ``package.*`` all classes of that package or
    module and of those below it. What counts is where a class is defined, not where it is imported.
    """

    def __init__(self, names: Iterable[str], *more: str) -> None:
        listed = [names, *more] if isinstance(names, str) else [*names, *more]
        arguments.check("allow", listed, "Sequence[str]")
        self._exact = _HARMLESS.union(name for name in listed if not name.endswith(".*"))
        self._packages = tuple(name[:-2] for name in listed if name.endswith(".*"))
        self._modules = {name[:at] for name in self._exact for at in _dots(name)}

    def may_import(self, module: str) -> bool:
        """Whether this module may be imported, which runs its code."""
        return module in self._modules or self._is_packaged(module)

    def allows(self, module: str, name: str, found: object) -> bool:
        """Whether the object with this name may be used."""
        if "." not in name and f"{module}.{name}" in self._exact:
            return True
        home = getattr(found, "__module__", None)
        called = getattr(found, "__qualname__", None)
        if not isinstance(home, str) or not isinstance(called, str):
            return False
        if f"{home}.{called}" in self._exact:
            return True
        return self._is_packaged(home) and isinstance(found, type)

    def _is_packaged(self, module: str) -> bool:
        return any(module == name or module.startswith(name + ".") for name in self._packages)


class Unpickler(pickle.Unpickler):
    """Raises :class:`NotAllowedError` at the first name that is not allowed. None allows all."""

    def __init__(self, data: bytes, allowed: Allowed | None) -> None:
        super().__init__(io.BytesIO(data))
        self._allowed = allowed

    def find_class(self, module: str, name: str) -> Any:
        if self._allowed is None:
            return super().find_class(module, name)
        if self._allowed.may_import(module):
            found = super().find_class(module, name)
            if self._allowed.allows(module, name, found):
                return found
            if found is getattr:
                return _member
        raise NotAllowedError(f"{module}.{name}")


def first_refused(data: bytes, allowed: Allowed, pickles: int = 1) -> str | None:
    """Returns the first name in so many pickles that is not allowed; None if all names are.

    Checks the same names as a load, but runs no code of the pickles' classes.
    """
    reader = _NameReader(data, allowed)
    try:
        for _ in range(pickles):
            reader.load()
    except NotAllowedError as error:
        return error.name
    return _GETATTR if reader.has_bare_getattr else None


def _member(owner: Any, name: str) -> Any:
    """Replaces ``getattr``, with which a pickle could run any code.

    Pickles need it for time zones, and in some versions of Python for the members of enums.
    """
    if isinstance(owner, enum.EnumMeta) and name in owner.__members__:
        return owner[name]
    zoneinfo = sys.modules.get("zoneinfo")
    if zoneinfo is not None and owner is zoneinfo.ZoneInfo and name == "_unpickle":
        return owner._unpickle
    raise NotAllowedError(_GETATTR)


class _NameReader(Unpickler):
    has_bare_getattr = False
    """Whether the pickle has named ``getattr`` without calling it."""

    def persistent_load(self, _: object) -> _Inert:
        return _Inert()

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if found is _member:
            self.has_bare_getattr = True
            return self._check_member
        return type("_Named", (_Inert,), {"named": found})

    def _check_member(self, owner: object, name: str) -> _Inert:
        self.has_bare_getattr = False
        _member(getattr(owner, "named", None) if isinstance(owner, type) else None, name)
        return _Inert()


class _Inert:
    """Replaces each object that the pickle would create."""

    def __new__(cls, *_: object, **__: object) -> _Inert:
        return super().__new__(cls)

    def __init__(self, *_: object, **__: object) -> None: ...

    def __call__(self, *_: object) -> _Inert:
        return self

    def __setstate__(self, _: object) -> None: ...

    def __setitem__(self, _: object, __: object) -> None: ...

    def add(self, _: object) -> None: ...

    append = extend = add


def _dots(name: str) -> list[int]:
    return [at for at, character in enumerate(name) if character == "."]
