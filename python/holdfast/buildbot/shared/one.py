"""``util.HoldfastOne(service)``: runs a service on one master at a time."""

from __future__ import annotations

from typing import Any

from buildbot import config
from buildbot.util.service import BuildbotService, ClusteredBuildbotService
from twisted.internet import defer

from holdfast.buildbot.gates import restart

CLASS_NAME = "holdfast.buildbot.One"


class HoldfastOne(ClusteredBuildbotService):
    """Runs a service of ``c['services']``, such as an IRC bot, on one master at a time.

    Requires ``util.Holdfast(…, database='shared')``. Masters match the service by name. The service
    starts when this master claims it and stops when this master loses it, which may happen
    repeatedly.
    """

    def checkConfig(self, service: BuildbotService) -> None:  # noqa: N802
        """Checks the argument, and takes its name."""
        if isinstance(service, BuildbotService) and not isinstance(
            service, ClusteredBuildbotService
        ):
            self.name = service.name
        else:
            self.name = "HoldfastOne"
            config.error(
                f"HoldfastOne needs a service for c['services'], not {type(service).__name__}. "
                "Schedulers and change sources already run on one master at a time"
            )

    def reconfigService(self, service: BuildbotService) -> defer.Deferred[None]:  # noqa: N802
        """Reconfigures or replaces the running service, as Buildbot would."""
        self._wanted = service
        return defer.Deferred.fromCoroutine(self._reconfigure())

    def activate(self) -> defer.Deferred[None]:
        """Starts the service."""
        return defer.Deferred.fromCoroutine(restart.start(self._wanted, self))

    def deactivate(self) -> defer.Deferred[Any]:
        """Stops the service."""
        return defer.Deferred.fromCoroutine(self._stop())

    def _getServiceId(self) -> defer.Deferred[int]:  # noqa: N802
        found: defer.Deferred[int] = self.master.db.state.getObjectId(self.name, CLASS_NAME)
        return found

    def _claimService(self) -> bool:  # noqa: N802
        # The plug-in replaces this method while it is running.
        return False

    async def _stop(self) -> None:
        for running in list(self):
            await restart.stop(running)

    async def _reconfigure(self) -> None:
        for running in list(self):
            if running.canReconfigWithSibling(self._wanted):
                await running.reconfigServiceWithSibling(self._wanted)
            else:
                await restart.stop(running)
                await restart.start(self._wanted, self)
