"""Compares the declarations of :mod:`.parts` with the installed Buildbot.

Otherwise a change in Buildbot would show at the first call, perhaps in the middle of a takeover.
"""

from __future__ import annotations

import dis
import functools
import inspect
from typing import TYPE_CHECKING, Any

import buildbot

from holdfast.buildbot.adapter.parts import DECLARED, Name, Use
from holdfast.buildbot.adapter.patches import is_of_site

if TYPE_CHECKING:
    from collections.abc import Iterable
    from types import CodeType

_ADVICE = "Use Buildbot 4.3 or 4.4 with SQLAlchemy 2, or a later release of Holdfast"


def complaint(use: Use, sources: Iterable[Any] = ()) -> str | None:
    """Returns an error if Buildbot differs in what a configuration with these sources needs."""
    kinds = {kind.__name__ for source in sources for kind in type(source).__mro__}
    needed = [
        one
        for one in DECLARED
        if one.use & use or (one.use is Use.POLLER and one.part.kind in kinds)
    ]
    missing = dict.fromkeys(filter(None, map(_missing, needed)))
    if missing:
        return (
            f"this configuration needs parts that are missing with Buildbot {buildbot.version}: "
            f"{', '.join(missing)}. {_ADVICE}"
        )
    changed = list(filter(None, map(_changed, needed)))
    if changed:
        return (
            f"this configuration replaces functions that differ in Buildbot {buildbot.version}: "
            f"{'; '.join(changed)}. {_ADVICE}"
        )
    return None


def _label(one: Name) -> str:
    return f"{one.part.kind or one.part.module}.{one.name}"


def _missing(one: Name) -> str | None:
    owner = one.part.find()
    if owner is None:
        return f"{one.part.module}.{one.part.kind}".rstrip(".")
    found = inspect.getattr_static(owner, one.name, None)
    if one.is_assigned and isinstance(found, property) and found.fset is None:
        return f"{_label(one)} (it is read-only)"
    if one.parameters is not None:
        is_there = callable(getattr(owner, one.name, None))
    else:
        is_there = one.name in dir(owner) or _is_set_by_a_method(owner, one.name)
        is_there = is_there or _was_set_by_a_replaced_method(owner, one.name)
    return None if is_there else _label(one)


@functools.cache
def _is_set_by_a_method(kind: Any, name: str) -> bool:
    values = (value for base in getattr(kind, "__mro__", ()) for value in vars(base).values())
    methods = filter(inspect.isfunction, (getattr(value, "__func__", value) for value in values))
    bodies = filter(inspect.isfunction, map(inspect.unwrap, methods))
    return any(_sets(one.__code__, name) for one in bodies)


def _was_set_by_a_replaced_method(kind: Any, name: str) -> bool:
    """A site's patch hides the method that it calls, so this reads the classes from their files."""
    for base in getattr(kind, "__mro__", ()):
        if any(inspect.isroutine(one) and is_of_site(one) for one in vars(base).values()):
            loader = getattr(inspect.getmodule(base), "__loader__", None)
            module = loader.get_code(base.__module__) if loader else None
            bodies = [one for one in _nested(module) if one.co_name == base.__name__]
            if any(_sets(method, name) for body in bodies for method in _nested(body)):
                return True
    return False


def _nested(code: CodeType | None) -> list[CodeType]:
    return [one for one in code.co_consts if inspect.iscode(one)] if code else []


def _sets(code: CodeType, name: str) -> bool:
    # Decoding every method would slow each start of a master.
    steps = dis.get_instructions(code) if name in code.co_names else ()
    return any(step.opname == "STORE_ATTR" and step.argval == name for step in steps)


def _changed(one: Name) -> str | None:
    if one.parameters is None:
        return None
    function = getattr(one.part.find(), one.name)
    signature = inspect.signature(function)
    found = tuple(_shown(each) for each in signature.parameters.values() if each.name != "self")
    # A site's own patch may rename parameters, or take *args.
    count = bool(one.part.kind) + sum(each[0] != "*" for each in one.parameters)
    if found == one.parameters or (is_of_site(function) and _may_take(signature, count)):
        return None
    return f"{_label(one)} takes ({', '.join(found)}), not ({', '.join(one.parameters)})"


def _shown(parameter: inspect.Parameter) -> str:
    if parameter.kind is parameter.VAR_POSITIONAL:
        return "*"
    return "**" if parameter.kind is parameter.VAR_KEYWORD else parameter.name


def _may_take(signature: inspect.Signature, count: int) -> bool:
    """Whether a function may accept this number of arguments, by position or by name."""
    named = [one for one in signature.parameters.values() if _shown(one)[0] != "*"]
    is_variable = len(named) < len(signature.parameters)
    required = sum(one.default is one.empty for one in named)
    return required <= count and (is_variable or count <= len(named))
