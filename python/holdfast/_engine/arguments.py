"""Errors for wrong arguments. They name the argument, its type and the expected type.

Arguments are checked against their annotations only after an operation has failed. So a valid call
pays nothing, and values that protobuf accepts, such as numpy's integers, are never refused.
"""

from __future__ import annotations

import functools
import inspect
import math
import os
from collections.abc import Coroutine, Iterable, Sequence
from typing import Any, Callable, TypeVar

Class = TypeVar("Class", bound=type)
_Operation = Callable[..., Coroutine[Any, Any, Any]]


def _is_texts(value: object) -> bool:
    if isinstance(value, Sequence):
        return all(isinstance(one, str) for one in value)
    return isinstance(value, Iterable)


def _is_a(*names: str) -> Callable[[object], bool]:
    return lambda value: any(kind.__name__ in names for kind in type(value).__mro__)


_WANTED: dict[str, tuple[str, Callable[[object], bool]]] = {
    "None": ("None", lambda value: value is None),
    "str": ("str", lambda value: isinstance(value, str)),
    "bytes": ("bytes", lambda value: isinstance(value, bytes)),
    "bool": ("bool", lambda value: hasattr(value, "__index__")),
    "int": ("int", lambda value: hasattr(value, "__index__")),
    "float": ("a number of seconds", lambda value: hasattr(value, "__float__")),
    "Sequence[str]": ("a list of str", _is_texts),
    "Slots": ("int or a list of str", lambda value: isinstance(value, int) or _is_texts(value)),
    "path": ("a path", lambda value: isinstance(value, (str, bytes, os.PathLike))),
    "Instance": ("a holdfast.instance.Instance", _is_a("Instance")),
    "Fence": ("the fence of a claim", _is_a("Fence")),
    "LockFence": ("the fence of a lock (lock.fence)", _is_a("LockFence")),
    "AnyFence": ("the fence of a claim or of a lock (lock.fence)", _is_a("Fence", "LockFence")),
}
"""Maps an annotation to its description and a function that checks a value."""


def wrong(name: str, value: object, wanted: str) -> TypeError:
    """The error for a value of a wrong type. It omits the value, which may be a secret."""
    found = "None" if value is None else f"of type {type(value).__name__}"
    if isinstance(value, (list, tuple)) and "a list of str" in wanted:
        odd = (type(one).__name__ for one in value if not isinstance(one, str))
        found += f" with an item of type {next(odd, 'str')}"
    hint = "; encode text with .encode()" if isinstance(value, str) and wanted == "bytes" else ""
    if (name, wanted) == ("value", "bytes"):
        hint += "; for JSON values, use state.object(name, class_name)"
    return TypeError(f"{name} is {found}; it must be {wanted}{hint}")


def check(name: str, value: object, annotation: str) -> None:
    """Raises TypeError unless the value fits the annotation. Unknown annotations always pass."""
    kinds = annotation.split(" | ")
    for kind in kinds:
        if kind not in _WANTED or _WANTED[kind][1](value):
            return
    raise wrong(name, value, " or ".join(_WANTED[kind][0] for kind in kinds))


def seconds(name: str, value: float) -> float:
    """A time in seconds as a float, which may be infinite or negative.

    Raises:
        TypeError: it is not a number.
        ValueError: it is NaN.
    """
    check(name, value, "float")
    try:
        number = float(value)
    except OverflowError:
        return math.inf if value > 0 else -math.inf
    if math.isnan(number):
        raise ValueError(f"{name} is nan; it must be a number of seconds")
    return number


def milliseconds(name: str, value: float) -> int:
    """Converts seconds to milliseconds for a request. The cluster checks the range.

    Raises:
        TypeError: it is not a number.
        ValueError: it is negative, infinite or NaN.
    """
    number = seconds(name, value) * 1000
    if not 0 <= number < math.inf:
        raise ValueError(f"{name} is {value}; it must be a finite number of seconds, not below 0")
    return round(number)


def check_client(endpoints: object, credential: object, namespace: object) -> None:
    """Raises TypeError for arguments of a client that have a wrong type."""
    check("endpoints", endpoints, "str | Sequence[str] | None")
    check("credential", credential or None, "path | None")
    if not isinstance(namespace, bytes):
        check("namespace", namespace, "str | None")


def explained(core: Class) -> Class:
    """Makes the public coroutine methods of a class name the argument that has a wrong type."""
    for name, method in list(vars(core).items()):
        if name.startswith("_"):
            continue
        if inspect.iscoroutinefunction(method):
            setattr(core, name, _explaining(method))
        elif isinstance(method, classmethod) and inspect.iscoroutinefunction(method.__func__):
            setattr(core, name, classmethod(_explaining(method.__func__)))
    return core


def _explaining(operation: _Operation) -> _Operation:
    @functools.wraps(operation)
    async def explaining(*args: Any, **kwargs: Any) -> Any:
        running = operation(*args, **kwargs)
        try:
            return await running
        except (TypeError, AttributeError):
            signature = inspect.signature(operation)
            for name, value in signature.bind(*args, **kwargs).arguments.items():
                try:
                    check(name, value, str(signature.parameters[name].annotation))
                except TypeError as error:
                    raise error from None
            raise

    return explaining
