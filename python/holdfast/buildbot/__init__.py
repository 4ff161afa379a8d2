"""Buildbot masters that fail over to each other, through a cluster.

``Holdfast`` is the plugin, for ``c['services']`` in ``master.cfg``. ``HoldfastOne`` runs another
service on one master at a time, and ``HoldfastLock`` is a lock for the builds of all masters.
``connectors`` has replacements for two of Buildbot's database connectors, and ``sql`` copies state
between Buildbot's databases and a cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from holdfast.buildbot.locks.lock import HoldfastLock
    from holdfast.buildbot.service import Holdfast
    from holdfast.buildbot.shared.one import HoldfastOne

__all__ = ["Holdfast", "HoldfastLock", "HoldfastOne"]


def __getattr__(name: str) -> Any:
    # Imported only when it is used: ``sql`` does not need it.
    if name in __all__:
        from holdfast.buildbot.core.versions import Unserved, is_served

        if not is_served():
            return Unserved
        if name == "HoldfastLock":
            from holdfast.buildbot.locks.lock import HoldfastLock

            return HoldfastLock
        from holdfast.buildbot.service import Holdfast
        from holdfast.buildbot.shared.one import HoldfastOne

        return Holdfast if name == "Holdfast" else HoldfastOne
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
