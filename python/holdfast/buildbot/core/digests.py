"""Digests a master's configuration, to find out where another master's differs.

The digests cover builders, workers, schedulers, change sources and services. They leave out what
rightly differs between masters: their directories, hosts, ports and passwords, and the plugin.
"""

from __future__ import annotations

import hashlib
import json
import re
from pathlib import PurePath
from typing import Any

from holdfast.buildbot import adapter
from holdfast.buildbot.core.cluster import Plugin
from holdfast.buildbot.core.definitions import Walk, masking
from holdfast.buildbot.core.logins import without_logins

Digests = dict[str, str]
"""The digests of a configuration's parts, by the names that users see."""

VERSION = 3
"""Rises when the same configuration gets other digests. Release 0.4.0 stored no version."""
NAMED_MAX = 3
"""How many differences a sentence names."""
_LOCAL = ("port", "masterFQDN")
_UNORDERED = ("workernames", "builderNames", "tags")
"""Sites often make these lists from sets, whose order differs in each process."""


def whole_of(digests: Digests | None) -> str | None:
    """Returns the digest of all parts, if they are known."""
    whole = hashlib.sha256(json.dumps(digests, sort_keys=True).encode())
    return whole.hexdigest()[:16] if digests else None


def differences(mine: Digests, theirs: Digests) -> str:
    """Names the parts that differ, first those that only one master has."""
    names = sorted(mine.keys() ^ theirs.keys())
    names += [name for name in mine if theirs.get(name, mine[name]) != mine[name]]
    more = f" and {len(names) - NAMED_MAX:,} more" if len(names) > NAMED_MAX else ""
    return ", ".join(names[:NAMED_MAX]) + more


def digests_of(config: Any, salt: str, directory: str, host: str) -> Digests:
    """Digests the configuration of the master in a directory and on a host. Blocks.

    An object that several parts share is included only in the first part's digest.
    """
    walk, found = Walk(masking(config.workers)), {}
    for its_name, root in _parts(config):
        name, digest = _without(directory, without_logins(its_name)), hashlib.sha256(salt.encode())
        for part in walk.through(root, name):
            if isinstance(part, (str, PurePath)):
                label = "" if part == host else _without(directory, str(part))
            elif isinstance(part, (int, float, bytes)):
                label = repr(part)
            else:
                label = (part if isinstance(part, type) else type(part)).__name__
            digest.update(ascii(label).encode())
        found[name] = digest.hexdigest()[:16]
    return found


def _without(directory: str, text: str) -> str:
    """Removes a directory where it is a whole path or its start, also after an option like -I."""
    directory = directory.rstrip("/")
    if directory not in text:
        return text
    return re.sub(rf"(?<![\w.~-])(-[A-Za-z]*)?{re.escape(directory)}(?!\.*[\w~+@-])", r"\1", text)


def _parts(config: Any) -> list[tuple[str, Any]]:
    parts = {f"the builder {one.name!r}": _common(vars(one)) for one in config.builders}
    kinds = {
        "worker": config.workers,
        "scheduler": config.schedulers.values(),
        "change source": config.change_sources,
        "service": [one for one in config.services.values() if not isinstance(one, Plugin)],
    }
    for kind, services in kinds.items():
        for one in services:
            login = (one.name, one.password) if kind == "worker" else ()
            parts[f"the {kind} {one.name!r}"] = _arguments(one, login)
    return [("c['properties']", config.properties.asDict()), *sorted(parts.items())]


def _arguments(service: Any, left_out: tuple[Any, ...] = ()) -> dict[str, Any]:
    args, kwargs = adapter.services.arguments_of(service)
    given = [arg for arg in args if not any(arg is part for part in left_out)]
    return {"class": type(service).__name__, "args": given, "kwargs": _common(kwargs)}


def _common(arguments: dict[str, Any]) -> dict[str, Any]:
    return {
        name: sorted(value, key=str) if name in _UNORDERED and isinstance(value, list) else value
        for name, value in arguments.items()
        if name not in _LOCAL and "passw" not in name.lower()
    }
