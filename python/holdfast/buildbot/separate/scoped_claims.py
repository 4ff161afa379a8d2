"""Chooses the claim of each change source, so that sources with one name and two scopes both run.

A change source has the claims ``NAME``, ``NAME #2`` and so on. The owner of each publishes its
scope (:mod:`.scopes`), with the token of its claim. A master starts at ``NAME``. If the owner's
scope lacks a part of its own, it moves to the first claim whose owner has that part, or else to a
free one. It returns as soon as an earlier claim's owner has its whole scope.

An owner that publishes nothing, as those of older releases, counts as having every scope.
All claims share the source's state; see :mod:`.scoped_state`.
"""

from __future__ import annotations

import contextlib
import itertools
import json
from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import task

from holdfast.buildbot.core.cluster import BRIEF_S
from holdfast.buildbot.core.loops import Loop, spawn
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.separate.scopes import Published, Scope, scope_of
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from twisted.internet.defer import Deferred

    from holdfast.buildbot.core.claim import Claim
    from holdfast.buildbot.core.cluster import Cluster
    from holdfast.errors import Claimant

OBJECT = ("scopes", "holdfast.buildbot.Scopes")
"""Name and class of the object, which has one key for each claim."""


class ScopedClaims:
    """The scopes and the chosen claims of one master's change sources.

    Args:
        cluster: has the claims and the published scopes.
        claim_of: returns this master's live claim on a change source, or None.
        move: makes a change source give up its claim or its place in the queue, and claim again.
        shorten: returns a name that the cluster accepts for any text.
    """

    def __init__(
        self,
        cluster: Cluster,
        claim_of: Callable[[str], Claim | None],
        move: Callable[[str], None],
        shorten: Callable[[str], str],
    ) -> None:
        self._cluster = cluster
        self._claim_of = claim_of
        self._move = move
        self._shorten = shorten
        self.scopes: dict[str, Scope] = {}
        """By change source. A source without a scope always uses the claim of its name."""
        self._names: dict[str, str] = {}
        self._records: dict[str, dict[str, Any]] = {}
        """What the last owner of each claim has published."""
        self._watching: Deferred[None] | None = None
        self._is_in_trouble = False
        self.loop = Loop(cluster.reactor, "comparing the masters' change sources", self._round)

    def name_of(self, source: str) -> str:
        """Returns the name of the claim that this master wants for a change source."""
        return self._names.get(source, source)

    def add(self, service: Any) -> None:
        """Follows a change source from now on."""
        self.remove(service.name)
        scope = scope_of(service)
        if scope is not None:
            self.scopes[service.name] = scope
            if self._watching is None:
                self._watching = spawn(self._watch(), "watching the masters' change sources")
                self.loop.start()

    def remove(self, source: str) -> None:
        """Forgets a change source, if it is known."""
        self._names.pop(source, None)
        if source in self.scopes:
            self.scopes.pop(source).remove()

    def stop(self) -> None:
        """Stops watching and publishing."""
        self.loop.stop()
        if self._watching is not None:
            self._watching.cancel()

    async def _watch(self) -> None:
        while True:
            try:
                object_id = await self._cluster.find_object_id(*OBJECT)
                self._records.clear()
                await self._cluster.follow_values(object_id, self._seen)
            except HoldfastError as error:
                self._note_trouble(error)
                await task.deferLater(steady(self._cluster.reactor), BRIEF_S)

    def _seen(self, name: str, value: bytes | None, _revision: int) -> None:
        self._is_in_trouble = False
        self._records.pop(name, None)
        # The owner replaces a missing or malformed record.
        with contextlib.suppress(ValueError, TypeError, KeyError):
            record = json.loads(value or b"")
            self._records[name] = {"token": record["token"], "scope": dict(record["scope"])}
        self.loop.wake()

    async def _round(self) -> None:
        try:
            if any(map(self._is_contested, self.scopes)):
                owners = await self._cluster.claimants()
                for source in filter(self._is_contested, list(self.scopes)):
                    self._choose(source, owners)
            for source in list(self.scopes):
                await self._publish(source)
        except HoldfastError as error:
            self._note_trouble(error)

    def _is_contested(self, source: str) -> bool:
        """Whether scopes may differ. Masters with equal sources do not read the owners."""
        if self.name_of(source) != source:
            return True
        if source not in self._records or self._claim_of(source) is not None:
            return False
        return not self.scopes[source].is_within(self._records[source]["scope"])

    def _choose(self, source: str, owners: dict[str, Claimant | None]) -> None:
        scope, before = self.scopes[source], self.name_of(source)
        further = (self._shorten(f"{source} #{nth}") for nth in itertools.count(2))
        rivals: dict[str, Published] = {}
        free = []
        for name in itertools.chain([source], further):
            owner, record = owners.get(name), self._records.get(name, {})
            if owner is None:
                free.append(name)
                if name not in owners:
                    break
            elif (
                owner.master_name == self._cluster.master_name
                or record.get("token") != owner.token
                or scope.is_within(record["scope"])
            ):
                free = [name]
                break
            else:
                rivals[owner.master_name] = record["scope"]
        name = self._names[source] = before if before in free else free[0]
        scope.rivals = [] if name == source else list(rivals.values())
        if name != before:
            why = f"it watches something else on {', '.join(rivals)}" if rivals else "they agree"
            note(f"{source!r} moves to the claim {name!r}: {why}")
            self._move(source)

    async def _publish(self, source: str) -> None:
        claim, name = self._claim_of(source), self.name_of(source)
        if claim is None or source not in self.scopes:
            return
        record = {"token": claim.fence.token, "scope": self.scopes[source].published()}
        if record != self._records.get(name):
            object_id = await self._cluster.find_object_id(*OBJECT)
            await self._cluster.set_value(object_id, name, json.dumps(record).encode(), claim.fence)
            self._records[name] = record

    def _note_trouble(self, error: HoldfastError) -> None:
        if not self._is_in_trouble:
            self._is_in_trouble = True
            note(f"the masters' change sources are not compared, retrying: {error}")
