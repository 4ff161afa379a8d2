"""The page of the Python API. Griffe reads the source, so Buildbot and GC3Pie are not needed.

A client wraps the operations of a core class, as in ``get = blocking(state.State.get)``, or refers
to their docstrings. The page shows the client's class with the text of those operations.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import griffe

from reference.markdown import code, escaped, link, table

INTRODUCTION = """\
This is the API of the package `holdfast-cluster`.
`holdfast` itself exports `Client`, `StandbyStatus`, `unfenced` and the names of `holdfast.errors`.
For examples, see the guides to [the client](../guides/python.md), \
[STM](../guides/transactions.md), \
[GC3Pie](../guides/gc3pie.md) and [Buildbot](../buildbot/README.md)."""
CLIENT = (
    "Client State JsonObject Mirror Standby StandbyHandle Turn Locks NamedLock HeldLock "
    "LeaseHolder HeldClaim ChangeSources Masters Removal Watch Follower Cluster"
)
MODULES = {
    "": "unfenced",
    "client": CLIENT,
    "aio": f"{CLIENT} Made",
    "twisted": f"{CLIENT} Made",
    "errors": "*",
    "state": "Value Written Created StateItem JsonItem Object Page",
    "commit": "Step Committed FailedExpectation",
    "follow": "Batch",
    "mirror": "Snapshot",
    "exclusive": "Creator",
    "transfer": "Row MasterRow ChangeSourceRow ObjectRow ValueRow ExpiringValueRow",
    "locks": "Lock LockHolder LockWaiter Requester Slots UNLIMITED",
    "lease": "Loss",
    "standby": "StandbyStatus",
    "instance": "Instance Origin",
    "changesources": "ChangeSource Waiting Fence LockFence AnyFence",
    "masters": "Master Lease Renewal",
    "watch": "*",
    "cluster": "NodeStatus Members Member Role",
    "stm": "*",
    "persistence": "*",
    "persistence.objects": "ObjectStore",
    "persistence.backend": "Backend Absent Filter Head",
    "persistence.record": "Record Stored split",
    "gc3": "*",
    "buildbot": "*",
}
"""The public names of each module; ``*`` is its ``__all__``."""
INTERNAL = re.compile(
    r"holdfast\.watch\.Watch|holdfast\.buildbot\.\w+\.\w+|.*\.(_\w*|args|engine|context|to_wire"
    r"|commit_by|telling|clusters|bad|view|take_apart|is_as_stored|is_at_rest|encode|sign"
    r"|children_in|stored_children"
    r"|number_of|give_id|is_flagged_when_loaded|may_have|is_same|keeps_reads|is_snapshot)"
    r"|holdfast\.errors\.Header\.of"
)
"""The paths that are left out: only the package itself, or Buildbot, uses them."""
CONSTRUCTED = re.compile(r"holdfast\.(watch\.\w+Filter|persistence\.Object|buildbot\.\w+)")
"""The classes that show their constructor even if their docstring has no ``Args``."""
_CORE_ONLY = re.compile(r"The operations are coroutines\.\s*|With ``ends_with_client``.*")
_SEE = re.compile(r"^See ``(holdfast\.[\w.]+)``[.;]|; see ``(holdfast\.\w+\.[\w.]+)``(?=\.)")
_LINE_MAX = 100

Item = Any
"""A module, class, function or attribute of Griffe, or an alias of one."""


def page(source: Path) -> Iterator[str]:
    """The blocks of the page."""
    package = griffe.load("holdfast", search_paths=[source], allow_inspection=False)
    listed: list[Item] = [package[name] if name else package for name in MODULES]
    modules = {one: _public(one, names) for one, names in zip(listed, MODULES.values())}
    yield from ("# Python reference", INTRODUCTION)
    rows = [
        (link(module.path), ", ".join(link(item.path, item.name) for item in items))
        for module, items in modules.items()
    ]
    yield table(("module", "names"), rows)
    for module, items in modules.items():
        yield f"## {module.path}"
        # Beyond its summary, the docstring of a plain module is about its implementation.
        text = module.docstring.value
        whole = module.is_init_module or module.name in ("aio", "twisted", "errors")
        parts = text.split("\n\n")[: None if whole else 1]
        yield from (_markdown(part) for part in parts if " · " not in part)
        for item in items:
            yield f"### {item.path}"
            if not item.is_class:
                yield from _definition(item)
            elif module.name in ("aio", "twisted"):
                yield from _variant(item, package["client"][item.name])
            else:
                yield from _class(item)


def _public(module: Item, names: str) -> list[Item]:
    listed = module.exports if names == "*" else names.split()
    return [module[name] for name in listed if not INTERNAL.fullmatch(f"{module.path}.{name}")]


def _class(item: Item) -> Iterator[str]:
    make = item.all_members.get("checkConfig") or item.all_members.get("__init__")
    if CONSTRUCTED.fullmatch(item.path) or "\nArgs:" in item.docstring.value:
        yield _signature(item.name, make, None)
    bases = [base for base in item.mro() if not _is_private(base)]
    if bases:
        yield f"Subclass of `{bases[0].path if bases[0].name == item.name else bases[0].name}`."
    yield from _docstring(item)
    yield from _described(item.name, list(_members(item).values()))


def _variant(item: Item, blocking: Item) -> Iterator[str]:
    """A class of another client, as far as its text differs from that of the blocking client."""
    members, theirs = _members(item), _members(blocking)
    same = [n for n in members if n in theirs and _docstring(members[n]) == _docstring(theirs[n])]
    yield from (block for block in _docstring(item) if block not in _docstring(blocking))
    if same:
        yield f"As in {link(blocking.path)}: {', '.join(f'`{name}`' for name in same)}."
    own = [member for name, member in members.items() if name not in same]
    yield from _described(item.path.removeprefix("holdfast."), own)


def _members(item: Item) -> dict[str, Item]:
    """The public members of a class, except those that the page shows with a base class."""
    bases = [base for base in item.mro() if not _is_private(base)]
    shown = {name for base in bases for name in base.all_members}
    return {
        name: member
        for name, member in item.all_members.items()
        if not INTERNAL.fullmatch(f"{item.path}.{name}")
        and (name not in shown or (member.docstring and not member.inherited))
    }


def _described(owner: str, members: list[Item]) -> Iterator[str]:
    rows = [
        (
            f"`{one.name}`",
            f"`{one.annotation}`" * bool(one.annotation),
            " ".join(_docstring(one)),
        )
        for one in members
        if not _operation(one).is_function
    ]
    if any(annotation or meaning for _, annotation, meaning in rows):
        yield table(("attribute", "type", "meaning"), rows)
    elif rows:
        yield f"Attributes: {', '.join(row[0] for row in rows)}."
    for member in members:
        if _operation(member).is_function:
            yield f"#### {owner}.{member.name}"
            yield from _definition(member)


def _is_private(class_: Item) -> bool:
    return bool(class_.name.startswith("_") or "._facade." in class_.path)


def _definition(item: Item) -> Iterator[str]:
    found = _operation(item)
    if found.is_function:
        prefix = "".join(f"@{one.value}\n" for one in getattr(item, "decorators", ()))
        prefix += "async " if "async" in item.labels else ""
        # To its users, Twisted's private subclass is a Deferred.
        returns = str(found.returns or "").replace("_Opening[", "Deferred[")
        yield _signature(prefix + item.name, found, returns)
    else:
        yield code(f"{item.name} = {item.value}", "python")
    yield from _docstring(item)


def _operation(item: Item) -> Item:
    """The operation that an attribute such as ``blocking(state.State.get)`` wraps, or the item."""
    wrapped = item.is_attribute and re.match(r"\w+\((\w+\.[A-Z]\w+\.\w+)[,)]", str(item.value))
    return item.module[wrapped[1]] if wrapped else item


def _signature(name: str, function: Item, returns: object) -> str:
    parts: list[str] = []
    for parameter in function.parameters:
        stars = {"variadic positional": "*", "variadic keyword": "**"}.get(parameter.kind.value, "")
        if parameter.kind.value == "keyword-only" and not any(part[0] == "*" for part in parts):
            parts.append("*")
        annotation = f": {parameter.annotation}" if parameter.annotation else ""
        constant = function.module.attributes.get(str(parameter.default))
        is_shown = constant and not str(constant.value).startswith("_")
        value = constant.value if is_shown else parameter.default
        default = f" = {value}" if value and not stars else ""
        if parameter.name not in ("self", "cls"):
            parts.append(stars + parameter.name + annotation + default)
    end = f") -> {returns}" if returns else ")"
    line = f"{name}({', '.join(parts)}{end}"
    lines = [f"{name}(", *(f"    {part}," for part in parts), end]
    return code(line if len(line) <= _LINE_MAX else "\n".join(lines), "python")


def _docstring(item: Item) -> list[str]:
    """The blocks of a docstring, merged with those of the docstring that it refers to."""
    docstring = _operation(item).docstring
    own = docstring.value if docstring else ""
    see = _SEE.search(own)
    texts = [_SEE.sub("", own).strip()]
    if see:
        target = item.modules_collection[see[1] or see[2]].docstring.value
        # A core class is made with other arguments, and is not called directly.
        target = target.partition("\nArgs:")[0] if item.is_class else target
        target = _CORE_ONLY.sub("", target)
        texts = [target, *texts] if see[1] else [*texts, target.partition("\n\n")[2]]
    prose = []
    lists: dict[str, str] = {}
    for text in filter(None, texts):
        for section in griffe.parse_google(griffe.Docstring(text), warnings=False):
            if section.kind.value == "text":
                prose.append(_markdown(section.value))
            else:
                lists.setdefault(section.kind.value, _list(section))
    return [*prose, *lists.values()]


def _list(section: Any) -> str:
    lines = [f"{section.kind.value.capitalize()}:\n"]
    for entry in section.value:
        name = getattr(entry, "name", None) or entry.annotation
        lines.append(f"- {f'`{name}`: ' if name else ''}{' '.join(entry.description.split())}")
    return _markdown("\n".join(lines))


def _markdown(text: str) -> str:
    """The reStructuredText of our docstrings as Markdown; indented code is the same in both."""
    if text.startswith("    "):
        return text
    text = re.sub(r":(?:meth|func):`~?([\w.]+)`", r"`\1()`", text)
    text = re.sub(r":\w+:`~?|``", "`", text)
    text = re.sub(r"(?m)^ *(`\w+`)  +", r"- \1: ", text)
    return escaped(re.sub(r"(?m)^::$|(?<=:):$", "", text))
