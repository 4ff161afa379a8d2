"""Checks the settings of a standby that has its own database, and chooses the layout."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import buildbot
from buildbot.config import ConfigErrors

from holdfast.buildbot.core import versions
from holdfast.buildbot.core.cluster import ClusterSettings, plugins_in
from holdfast.buildbot.separate.checkpoints import local
from holdfast.buildbot.separate.checkpoints.tenure import ROLE
from holdfast.buildbot.separate.layout import Separate

if TYPE_CHECKING:
    from collections.abc import Iterator

    from buildbot.master import BuildMaster

_NEEDS = "standby=True with a database for each master needs"
_NEEDS_RESTART = "Holdfast: a reconfiguration cannot {}; restart the master"


async def choose(master: BuildMaster, given: ClusterSettings) -> Separate:
    """Returns the layout. A master whose setting was removed must still learn whose work it has."""
    why = unfit(master.db.pool.engine.dialect.name)
    if given.standby and why:
        raise ConfigErrors([f"Holdfast: {why}"])
    if given.standby and master.reconfig_active:
        raise ConfigErrors([_NEEDS_RESTART.format("turn standby on or off")])
    may_be_member = not (why or master.reconfig_active)
    is_member = may_be_member and await local.Local(master.db.pool).run(local.is_member)
    if not (given.standby or is_member):
        return Separate(master, given)
    # Imported only here, because it patches parts that an earlier Buildbot lacks.
    from holdfast.buildbot.separate.checkpoints.layout import WithStandby

    return WithStandby(master, given)


def check_change(running: ClusterSettings, new_config: Any, *, has_role: bool) -> None:
    """Refuses a reconfiguration that could not take effect."""
    new = [one.settings() for one in plugins_in(new_config)]
    if any(one.standby for one in new) != running.standby:
        raise ConfigErrors([_NEEDS_RESTART.format("turn standby on or off")])
    if has_role and new != [running]:
        raise ConfigErrors([_NEEDS_RESTART.format("change the plug-in's settings of a standby")])


def conflicts(config: Any) -> Iterator[str]:
    """Yields an error for each setting that cannot work, for ``buildbot checkconfig``."""
    # A URL that is a secret is checked when the master starts.
    url = getattr(getattr(config, "db", None), "db_url", None)
    if why := unfit(url if isinstance(url, str) else "sqlite"):
        yield why
    if config.mq.get("type") != "simple":
        yield f"{_NEEDS} no messages between the masters; remove c['mq']"
    if any(one.name == ROLE for one in config.change_sources):
        yield f"{_NEEDS} the name {ROLE!r}; give that change source another name"


def unfit(url: str) -> str | None:
    """Says why this Buildbot, or the database with a URL, cannot have such a standby."""
    if not versions.is_at_least((4, 3)):
        return f"{_NEEDS} Buildbot 4.3; this is Buildbot {buildbot.version}, so upgrade it"
    if not url.startswith("sqlite"):
        return (
            f"{_NEEDS} SQLite. With PostgreSQL or MariaDB, give all masters the same database, "
            "and set database='shared'"
        )
    return None
