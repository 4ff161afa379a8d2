"""The tickets of builds and steps, from queueing to release.

Once a ticket holds its locks, its owner has one reactor turn to claim them. If it does not, because
one of Buildbot's own locks is taken, the locks are released.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Callable

from buildbot.process.build import Build
from buildbot.process.results import EXCEPTION, RETRY
from twisted.internet import defer

from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.stopping import stop_at_once
from holdfast.buildbot.locks.calls import label_of
from holdfast.buildbot.locks.ticket import Ticket

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.locks.calls import LockCluster, Need


def without_plugin(name: str) -> str:
    """The error for a lock on a master without the plugin."""
    return f"util.HoldfastLock({name!r}) needs util.Holdfast(…) in c['services']"


@dataclass
class _Use:
    owner: Any
    """A build or a step."""
    ticket: Ticket
    waiting: defer.Deferred[None] | None = None
    has_turn: bool = False
    claims: int = 0

    @property
    def build(self) -> Any:
        return self.owner if isinstance(self.owner, Build) else self.owner.build

    @property
    def label(self) -> str:
        return label_of(self.build, None if self.owner is self.build else self.owner)


class Owners:
    """The builds and steps of one master that hold locks or wait for them."""

    def __init__(
        self,
        master: BuildMaster,
        cluster: Callable[[], LockCluster],
        has_cluster: Callable[[], bool],
    ) -> None:
        self._master = master
        self._cluster = cluster
        self._has_cluster = has_cluster
        # Keyed by id, because identical steps of different builds compare equal.
        self._uses: dict[int, _Use] = {}

    @property
    def is_any_inside(self) -> bool:
        """Whether any build or step is running under a lock."""
        return any(use.claims for use in self._uses.values())

    def adopt(self, build: Build, ticket: Ticket) -> None:
        """Keeps the ticket of a reservation for a build that is starting."""
        ticket.detach()
        self._uses[id(build)] = _Use(build, ticket)

    def wait(self, owner: Any, needs: tuple[Need, ...]) -> defer.Deferred[None]:
        """Fires when it is the owner's turn, or the owner must ask again. Never fires at once."""
        use = self._uses.get(id(owner))
        if use is None or use.ticket.needs != needs:
            self.close(owner)
            build = owner if isinstance(owner, Build) else owner.build
            ticket = Ticket(self._master, self._cluster, needs, build.requests[0])
            use = self._uses[id(owner)] = _Use(owner, ticket)
        use.waiting = defer.Deferred()
        if self._has_cluster():
            use.ticket.acquire(use.label, lambda: self._changed(use))
        else:
            why = without_plugin(needs[0].name)
            self._master.reactor.callLater(0, _stop, use, why, EXCEPTION)
        return use.waiting

    def stop_waiting(self, owner: Any, waiting: defer.Deferred[None]) -> None:
        """Ends a wait. A step also passes its earlier waits, which are ignored."""
        use = self._uses.get(id(owner))
        if use is not None and use.waiting is waiting:
            self.close(owner)
            waiting.callback(None)

    def queue_again(self, name: str | None = None) -> None:
        """Makes the waiters for this lock, or for any lock, retry with the new configuration."""
        for use in list(self._uses.values()):
            names = (None, *(need.name for need in use.ticket.needs))
            if use.waiting is not None and name in names:
                self.stop_waiting(use.owner, use.waiting)

    def has_turn(self, owner: Any) -> bool:
        """Whether the owner may claim its locks now."""
        return id(owner) in self._uses and self._uses[id(owner)].has_turn

    def claim(self, owner: Any) -> None:
        """Records a claim made during the owner's turn."""
        self._uses[id(owner)].claims += 1

    def has_claims(self, owner: Any) -> bool:
        """Whether the owner has claimed more than it has released."""
        return id(owner) in self._uses and self._uses[id(owner)].claims > 0

    def is_inside(self, owner: Any) -> bool:
        """Whether the owner may run under its locks. Stops its build if it just lost a lock."""
        return self.has_claims(owner) and self._uses[id(owner)].ticket.check()

    def release(self, owner: Any) -> None:
        """Ends a claim. Ending the last claim frees the locks."""
        if self.has_claims(owner):
            use = self._uses[id(owner)]
            # A step that has ended without its lock does not count.
            use.ticket.check()
            use.claims -= 1
            self.settle(owner)

    def settle(self, owner: Any) -> None:
        """Frees the owner's locks, unless it has claimed them or waits for them."""
        use = self._uses.get(id(owner))
        if use is not None and use.waiting is None and not use.claims:
            self.close(owner)

    def close(self, owner: Any) -> None:
        """Frees the owner's locks, and leaves the queue."""
        use = self._uses.pop(id(owner), None)
        if use is not None:
            use.ticket.close()

    def sweep(self) -> None:
        """Frees the locks of finished builds: after some errors, a step does not release them."""
        for use in [use for use in self._uses.values() if use.build.finished]:
            self.close(use.owner)

    def _changed(self, use: _Use) -> None:
        if use.ticket.loss is not None:
            _stop(use, use.ticket.loss, RETRY)
        elif use.waiting is not None:
            waiting, use.waiting, use.has_turn = use.waiting, None, True
            waiting.callback(None)
            use.has_turn = False
            self.settle(use.owner)


def _stop(use: _Use, why: str, results: int) -> None:
    if not use.build.finished:
        note(f"stopping {use.label}: {why}")
        stop_at_once(use.build, why, results)
