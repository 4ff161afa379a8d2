"""The plug-in: ``c['services'] = [util.Holdfast('ci-1:7480,ci-2:7480,ci-3:7480')]``.

This module checks the settings and starts the layout that they select: :mod:`.separate`.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, ClassVar

from buildbot import config
from buildbot.util import ComparableMixin
from buildbot.util.service import BuildbotService
from twisted.internet import defer

from holdfast._engine.credential import NOT_A_PATH, hide_tokens, is_secret
from holdfast.buildbot import early
from holdfast.buildbot.cluster import ClusterSettings
from holdfast.buildbot.notes import note_failure
from holdfast.buildbot.separate import Separate

if TYPE_CHECKING:
    from collections.abc import Sequence

NAME_BYTES_MAX = 1024
LEASE_MIN_S = 0.5
LEASE_MAX_S = 86_400.0


class Holdfast(BuildbotService):
    """Shares change sources with other masters through a cluster: one of them polls.

    Each master needs its own database. If several masters use one, the plug-in does nothing and
    logs the reason.

    Args:
        endpoints: nodes of the cluster, as ``'host:port,host:port'`` or a list; one that answers is
            enough. None: those in ``HOLDFAST_ENDPOINTS``, else those in the credential file.
        credential: the path of the credential file for a secured cluster, relative to the master's
            directory. None: ``HOLDFAST_CREDENTIAL``, else plain text.
        namespace: masters that share change sources use the same one.
        master_name: the master's name in the cluster, different for each master. None: Buildbot's
            name for it, which is its host and directory.
        lease: how long a dead master keeps its change sources, in seconds: 0.5 to 86,400.
        watchdog: the master gives up its change sources when its reactor or its database has not
            responded for so many seconds. 0: never.
    """

    name = "Holdfast"
    compare_attrs: ClassVar[Sequence[str]] = ("name", "_config_args", "_config_kwargs")

    def checkConfig(  # noqa: N802
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        credential: str | os.PathLike[str] | None = None,
        namespace: str = "default",
        master_name: str | None = None,
        lease: float = 10.0,
        watchdog: float = 60.0,
    ) -> None:
        """Checks the arguments, without a connection."""
        super().checkConfig()
        nodes = endpoints.split(",") if isinstance(endpoints, str) else endpoints or ()
        if endpoints is not None and not list(nodes):
            config.error("Holdfast: endpoints is empty; name a node as 'host:port'")
        for node in map(hide_tokens, nodes):
            host, colon, port = node.strip().rpartition(":")
            if not (host and colon and port.isdigit() and 0 < int(port) < 65536):
                config.error(f"Holdfast: endpoint {node.strip()!r} is not 'host:port'")
        if credential is not None and (
            not isinstance(credential, (str, os.PathLike)) or is_secret(os.fspath(credential))
        ):
            config.error(f"Holdfast: {NOT_A_PATH}")
        if not LEASE_MIN_S <= lease <= LEASE_MAX_S:
            config.error(f"Holdfast: lease must be {LEASE_MIN_S} to {LEASE_MAX_S} s, is {lease}")
        if watchdog < 0:
            config.error(f"Holdfast: watchdog must be 0 or more seconds, is {watchdog}")
        for setting, name in (("namespace", namespace), ("master_name", master_name)):
            if name is not None and not 0 < len(name.encode()) <= NAME_BYTES_MAX:
                config.error(f"Holdfast: {setting} must have 1 to {NAME_BYTES_MAX} bytes: {name!r}")

    def check_sources(self, sources: Sequence[Any]) -> None:
        """Checks the names of all change sources of a configuration."""
        for source in sources:
            size = len(source.name.encode())
            if size > NAME_BYTES_MAX:
                config.error(
                    f"Holdfast: the name of a change source has {size:,} bytes; the limit is "
                    f"{NAME_BYTES_MAX:,}: {source.name[:60]!r}…"
                )

    def reconfigService(self, *args: Any, **kwargs: Any) -> None:  # noqa: N802
        """Stores the settings. They do not change while the service runs."""
        self._settings = ClusterSettings(*args, **kwargs)

    def canReconfigWithSibling(self, sibling: Any) -> bool:  # noqa: N802
        """Returns whether all settings are equal. If not, Buildbot replaces the service."""
        return bool(
            super().canReconfigWithSibling(sibling) and ComparableMixin.isEquivalent(sibling, self)
        )

    def startService(self) -> defer.Deferred[None]:  # noqa: N802
        """Starts the plug-in. Waits for the cluster for at most 4 seconds."""
        return defer.Deferred.fromCoroutine(self._start())

    def stopService(self) -> defer.Deferred[None]:  # noqa: N802
        """Stops the plug-in after the change sources, and releases them."""
        return defer.Deferred.fromCoroutine(self._stop())

    def owned(self) -> set[str]:
        """The names of the change sources that this master owns now."""
        return self.layout.owned()

    async def _start(self) -> None:
        await super().startService()
        self.layout = Separate(self.master, self._settings)
        await self.layout.start()

    async def _stop(self) -> None:
        try:
            await self.layout.stop()
        except Exception as error:
            # An error here would keep Buildbot from stopping.
            note_failure(defer.fail(error), "leaving the cluster")
        await super().stopService()


early.wrap(Holdfast)
