"""Finds the combinations in a ``master.cfg`` that cannot work, for ``buildbot checkconfig``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from holdfast.buildbot.core.cluster import plugins_in
from holdfast.buildbot.shared.one import HoldfastOne

if TYPE_CHECKING:
    from collections.abc import Iterator

MQ_TYPE = "holdfast"
_PLUGIN = "util.Holdfast(…, database='shared') in c['services']"


def conflicts(config: Any, *, is_shared: bool) -> Iterator[str]:
    """Yields an error for each setting of a master that does not fit the plugin's layout."""
    mq = config.mq.get("type")
    for plugin in plugins_in(config):
        if is_shared or plugin.settings().standby:
            yield from _of_everywhere(config, plugin.everywhere)
    if not is_shared:
        if mq == MQ_TYPE:
            yield f"c['mq'] = {{'type': 'holdfast'}} needs {_PLUGIN}"
        for service in config.services.values():
            if isinstance(service, HoldfastOne):
                yield f"util.HoldfastOne({service.name!r}) needs {_PLUGIN}"
        return
    plugin = plugins_in(config)[0]
    if plugin.supervision is not None:
        # Buildbot's checks for a single master stay on, and a frozen twin is killed.
        return
    if not config.multiMaster:
        yield "database='shared' needs c['multiMaster'] = True"
    if mq == "simple":
        yield (
            "database='shared' needs messages between the masters: "
            "set c['mq'] = {'type': 'holdfast'}, or use 'wamp'"
        )
    # A URL that is a secret is checked when the master starts.
    url = getattr(getattr(config, "db", None), "db_url", None)
    if isinstance(url, str) and url.startswith("sqlite"):
        yield (
            "database='shared' needs PostgreSQL or MariaDB, not SQLite. SQLite has no row locks "
            "and no time-out for transactions, so a frozen master would block all others. On one "
            "machine, holdfast-buildbot start gives a master with SQLite a standby"
        )


def _of_everywhere(config: Any, names: frozenset[str]) -> Iterator[str]:
    others = {*config.schedulers, *(one.name for one in config.change_sources)}
    for name in sorted(names):
        if name not in config.services and name not in others:
            yield (
                f"everywhere names {name!r}, which is no scheduler or change source, and the "
                f"services are {sorted(config.services)}"
            )
        elif isinstance(config.services.get(name), HoldfastOne):
            yield f"everywhere names {name!r}, but util.HoldfastOne runs it on one master"
