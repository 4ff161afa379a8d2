"""Adds the role to the separate layout, whose change sources then run on the active master."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from buildbot.changes.gerritchangesource import GerritChangeSource
from twisted.internet import threads

from holdfast.buildbot import adapter, remarks
from holdfast.buildbot.adapter.activity import running
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.digests import digests_of, whole_of
from holdfast.buildbot.core.loops import spawn
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.status import UPGRADED, needing_owners
from holdfast.buildbot.polling.pollers import can_catch_up
from holdfast.buildbot.separate.checkpoints.duties import Duties
from holdfast.buildbot.separate.checkpoints.role import State
from holdfast.buildbot.separate.checkpoints.tenure import ROLE
from holdfast.buildbot.separate.database import Use
from holdfast.buildbot.separate.layout import Separate

if TYPE_CHECKING:
    from holdfast.buildbot.adapter.gate import Call
    from holdfast.buildbot.core.claim import Claim


class WithStandby(Separate):
    """The plugin's work on a master that has its own database, and a role."""

    _duties: Duties | None = None
    _whole: str | None = None
    _why_unclear: str | None = None
    """Why this master does not know yet whether it has its database to itself."""

    @property
    def has_role(self) -> bool:
        """See :attr:`Separate.has_role`."""
        return self._duties is None or self._duties.role.state is not State.OFF

    @property
    def has_cleaned_up(self) -> bool:
        """Whether the requests of this database's former masters are settled."""
        return bool(self._replacing.called) and self._why_unclear is None

    def digest_for(self, site: str) -> str | None:
        """Returns the configuration's digest. It may cover tokens, so the site's id salts it."""
        return self._whole and whole_of({site: self._whole})

    def owned(self) -> set[str]:
        """See :meth:`Separate.owned`."""
        return super().owned() - {ROLE}

    def granted(self, source: str) -> None:
        """See :class:`.ownership.Owner`."""
        super().granted(source)
        self._wake()

    def lost(self, source: str) -> None:
        """See :class:`.ownership.Owner`."""
        if self._keeps_listening(source):
            spawn(self._ownership.claim(source, 0), f"claiming {source!r} again")
        else:
            super().lost(source)
        self._wake()

    def start_sources(self) -> None:
        """Lets the change sources claim, and poll at once."""
        for guard in self._guards.values():
            guard.push()
            guard.claim_later(0)

    def stop_sources(self) -> None:
        """Gives up the change sources, which then wait for :meth:`start_sources`."""
        for name, guard in list(self._guards.items()):
            if not self._keeps_listening(name):
                self._give_up(name)
                guard.step_down()

    def prefer_own_state(self, claim: Claim) -> None:
        """Lets the pollers go on from this database, in a cluster that has an older state."""
        self._state.prefer_copies(claim.fence.token)

    async def stop(self) -> None:
        """See :meth:`Separate.stop`."""
        if self._duties is not None:
            self._duties.remove()
        await super().stop()

    async def _take_over(self) -> None:
        if self._duties is None:
            # Never undone, because only a restart changes the setting.
            master, patches = self.master, Patches()
            # Below the marks, so that a change is in a checkpoint before it is marked.
            self._duties = Duties(self, patches, self._settings, self._cluster, self._ownership)
            patches.wrap(master, adapter.master.STOP, self._stop_master)
            patches.wrap(master, adapter.master.APPLY, self._configure)
            self._whole = await spawn(self._digest(master.config), "digesting the configuration")
        await super()._take_over()

    async def _adapt_to(self, use: Use) -> None:
        if use is Use.UNCLEAR and self._duties is None:
            # Each start on a copy of a running master's database comes here. Without a lease, the
            # master would count as down.
            self._why_unclear = (
                f"is starting, and waits for about a minute: {', '.join(self._database.others)} is "
                "marked active in this master's database, which is normal for a copy"
            )
            note(self._why_unclear)
            self._ownership.resume()
        else:
            try:
                await super()._adapt_to(use)
            finally:
                self._why_unclear = None

    def _may_claim(self) -> bool:
        return self._duties is not None and self._duties.role.is_active

    def _keeps_listening(self, source: str) -> bool:
        """Whether a source's events would be lost, while the role may still be this master's."""
        service = self._guards[source].service if source in self._guards else None
        if self._duties is None or not isinstance(service, GerritChangeSource):
            return False
        has_tenure = self._duties.role.state in (State.ACTIVE, State.PAUSED)
        return has_tenure and bool(service.active) and not can_catch_up(service)

    def _status(self) -> dict[str, object]:
        if not self.has_role:
            return super()._status()
        master, duties = self.master, self._duties
        status: dict[str, object] = {
            "layout": "separate",
            "standby": True,
            UPGRADED: True,
            "schedulers": needing_owners(x for x in running(master.scheduler_manager) if x.active),
            "change_sources": self._claim_names(self.owned()),
            "configured": {
                "schedulers": needing_owners(master.config.schedulers.values()),
                "change_sources": self._claim_names(self._shared_names()),
            },
        }
        if duties is None:
            return status
        role = duties.role
        held = [*filter(None, [self._why_unclear]), *duties.warnings()]
        status.update(held=held, held_kinds=remarks.kinds(held), takeover=duties.takeover)
        if role.site is not None and not role.is_stopping:
            status["role"] = "active" if role.is_active else "standby"
            status["workers"] = sum(one.conn is not None for one in master.workers)
            status["configuration"] = self.digest_for(role.site.site)
        return status

    def _wake(self) -> None:
        if self._duties is not None:
            self._duties.loop.wake()

    async def _digest(self, site: Any) -> str | None:
        place = (self.master.basedir, self.master.hostname)
        return whole_of(await threads.deferToThread(digests_of, site, "", *place))

    async def _configure(self, apply: Call, new_config: Any) -> None:
        # An error leaves the digest unknown, and does not stop the configuration.
        whole = await spawn(self._digest(new_config), "digesting the configuration")
        await apply(new_config)
        self._whole = whole

    async def _stop_master(self, stop: Call) -> Any:
        if self._duties is not None and self.has_role and not self._duties.role.is_stopping:
            await spawn(self._duties.stop(), "handing the role over")
        return await stop()
