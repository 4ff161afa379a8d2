"""Keeps a reconfiguration that hangs from holding on to the role, or to a master that stops.

Buildbot holds ``initLock`` for a whole reconfiguration, with no time limit. The reconfiguration may
be only slow, so a drain cancels just the parts that no gate can hold: ``master.cfg``, which has
changed nothing yet, and the site's services. The rest goes on behind the closed gates. A stop
cancels all of it.
"""

from __future__ import annotations

import math
import threading
from typing import TYPE_CHECKING, Any

from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.core.loops import wait_until
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.process import end_process
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.gates import restart

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.gate import Call
    from holdfast.buildbot.adapter.patches import Patches

OVERDUE_S = 15.0
"""After this time, a drain or a stop no longer waits for a reconfiguration, in seconds."""
WARNING_S = 60.0
AGAIN_S = 1.0
"""The pause between two cancellations, in seconds. The site's code may catch one and go on."""
THREADS_S = 3.0
"""How long a stopped master waits for the threads of a cancelled reconfiguration, in seconds."""


class Reconfiguration:
    """The running reconfiguration of one master, if there is one."""

    def __init__(self, master: BuildMaster, patches: Patches) -> None:
        self._master = master
        self._clock = steady(master.reactor)
        self._began = math.inf
        """When the reconfiguration got ``initLock``.

        Cancelling it before then would release the lock of another holder.
        """
        self._whole: defer.Deferred[Any] | None = None
        self._of_services: defer.Deferred[Any] | None = None
        self._is_applying = False
        self._cancelled_at = -math.inf
        self._is_stopping = False
        patches.wrap(master, adapter.master.RECONFIGURE, self._reconfigure)
        patches.wrap(master.config_loader, adapter.master.LOAD, self._load)
        patches.wrap(master, adapter.master.APPLY, self._apply)
        patches.wrap(master.service_manager, adapter.services.RECONFIGURE, self._apply_to_services)

    @property
    def is_running(self) -> bool:
        """Whether a reconfiguration holds ``initLock``, or waits for that lock."""
        return self._whole is not None

    @property
    def is_overdue(self) -> bool:
        """Whether a reconfiguration has run for :data:`OVERDUE_S`."""
        return self._age_s() >= OVERDUE_S

    @property
    def was_cancelled(self) -> bool:
        """Whether this master has ever cancelled a reconfiguration, whose work may still hang."""
        return self._cancelled_at > -math.inf

    def warnings(self) -> list[str]:
        """Returns a warning for operators if a reconfiguration is slow or hangs."""
        if self.is_running and self._began <= self._cancelled_at:
            return ["a reconfiguration hangs and cannot be cancelled; only a kill ends the wait"]
        is_long = self._age_s() >= WARNING_S
        return [f"a reconfiguration has not ended within {WARNING_S:g} s"] if is_long else []

    def give_way(self) -> bool:
        """Cancels the parts that a drain cannot leave running.

        Returns whether the drain may begin now.
        """
        self._cancel(self._of_services if self._is_applying else self._whole)
        return self._of_services is None

    def cancel(self) -> None:
        """Cancels an overdue reconfiguration completely."""
        self._cancel(self._whole)

    async def stop(self) -> None:
        """Waits until no reconfiguration runs, and refuses further ones."""
        self._is_stopping = True
        while self.is_running:
            self.cancel()
            await wait_until(self._master.reactor, lambda: not self.is_running, AGAIN_S)

    def leave(self) -> None:
        """Makes sure that the master exits once all its services have stopped."""
        if self.was_cancelled:
            # Twisted joins its threads, and one of them may still hang in the site's code.
            timer = threading.Timer(THREADS_S, end_process, (self._master, 0))
            timer.daemon = True
            timer.start()

    def _age_s(self) -> float:
        return float(self._clock.seconds() - self._began) if self.is_running else 0.0

    def _cancel(self, work: defer.Deferred[Any] | None) -> None:
        now = self._clock.seconds()
        if work is not None and self.is_overdue and now >= self._cancelled_at + AGAIN_S:
            if self._cancelled_at < self._began:
                note(f"cancelling a reconfiguration that has run for {self._age_s():.0f} s")
            self._cancelled_at = now
            work.cancel()

    async def _reconfigure(self, reconfigure: Call) -> None:
        if self._is_stopping:
            note("configuration update aborted: this master is stopping")
            return
        self._began, self._is_applying = math.inf, False
        self._whole = whole = reconfigure()
        try:
            await whole
        finally:
            self._whole = None

    def _load(self, load: Call) -> Any:
        self._began = self._clock.seconds()
        return load()

    def _apply(self, apply: Call, new_config: Any) -> Any:
        self._is_applying = True
        return apply(new_config)

    async def _apply_to_services(self, apply: Call, new_config: Any) -> None:
        manager = self._master.service_manager
        before = dict(manager.namedServices)
        self._of_services = applying = apply(new_config)
        try:
            await applying
        except Exception:
            for service in [one for one in manager if before.get(one.name) is not one]:
                restart.forget_unless_started(service, manager)
            raise
        finally:
            self._of_services = None
