"""Digests a master's configuration, so that operators see when a standby's differs.

The digest covers builders, workers, schedulers, change sources and services. It leaves out what
rightly differs between masters: their directories, host names and ports, and the plug-in.
"""

from __future__ import annotations

import hashlib
import secrets
from pathlib import PurePath
from typing import TYPE_CHECKING, Any

from twisted.internet import threads

from holdfast.buildbot import adapter
from holdfast.buildbot.core.cluster import Plugin
from holdfast.buildbot.core.definitions import Walk

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

_LOCAL = ("port", "masterFQDN")
_UNORDERED = ("workernames", "builderNames", "tags")
"""Sites often make these lists from sets, whose order differs in each process."""


async def digest(master: BuildMaster, config: Any, objectid: int) -> str:
    """Digests a configuration that is not applied yet."""
    # The digest covers passwords, so only readers of the database may be able to test a guess.
    salt = await master.db.state.atomicCreateState(objectid, "salt", secrets.token_hex)
    local = [master.basedir, master.hostname]
    found: str = await threads.deferToThread(digest_of, config, salt, *local)
    return found


def digest_of(config: Any, salt: str, directory: str, host: str) -> str:
    """As :func:`digest`, for the master in a directory and on a host. Blocks."""
    services = [*config.workers, *config.schedulers.values(), *config.change_sources]
    services += [one for one in config.services.values() if not isinstance(one, Plugin)]
    parts: list[Any] = [config.properties.asDict()]
    parts += [_common(vars(one)) for one in sorted(config.builders, key=lambda one: one.name)]
    for one in sorted(services, key=lambda one: (str(one.name), type(one).__name__)):
        args, kwargs = adapter.services.arguments_of(one)
        parts.append([type(one).__name__, one.name, args, _common(kwargs)])
    found = hashlib.sha256(salt.encode())
    for part in Walk().through(parts):
        if isinstance(part, (str, PurePath)):
            label = "" if part == host else str(part).replace(directory, "")
        elif isinstance(part, (int, float, bytes)):
            label = repr(part)
        else:
            label = (part if isinstance(part, type) else type(part)).__name__
        found.update(ascii(label).encode())
    return found.hexdigest()[:16]


def _common(arguments: dict[str, Any]) -> dict[str, Any]:
    return {
        name: sorted(value, key=str) if name in _UNORDERED and isinstance(value, list) else value
        for name, value in arguments.items()
        if name not in _LOCAL
    }
