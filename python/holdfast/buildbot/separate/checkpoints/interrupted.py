"""Holds back a builder while a command of an earlier master may still run for it.

Otherwise a deploy that finishes late would replace a newer one.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import asdict, dataclass, fields
from typing import TYPE_CHECKING, Any

from holdfast.buildbot.adapter.gate import Gate, Hold, Request
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.gates import latent, status
from holdfast.buildbot.gates.leftovers import Leftovers
from holdfast.buildbot.gates.traces import Leftover
from holdfast.buildbot.separate.checkpoints.journal import part
from holdfast.buildbot.separate.checkpoints.notices import STOPPED

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint
    from holdfast.buildbot.separate.checkpoints.notices import Board
    from holdfast.buildbot.separate.checkpoints.succession import Head

ON_MASTER = "the master"
"""Replaces the worker's name for a command that runs on the master.

A worker's login says nothing about such a command.
"""


@dataclass(frozen=True)
class _Leftover(Leftover):
    builder: str | None = None


class Interrupted:
    """The builds that earlier masters were running, and their latent instances."""

    def __init__(self, master: BuildMaster, notices: Board, name: str, grace_s: float) -> None:
        self._master, self._board, self._name, self._grace_s = master, notices, name, grace_s
        self._clock = steady(master.reactor)
        self.leftovers: dict[str, _Leftover] = {}
        self._strikes: dict[str, int] = {}
        """How often each request was running when its master fell silent."""
        self._settling = Leftovers(master, self._forget, lambda _: True, is_supervised=False)
        Gate.of(master).add(self._hold)

    def entries(self) -> Checkpoint:
        """Returns the checkpoint entries that pass these waits on to the next master."""
        leftovers = {name: {**asdict(one), "until": 0} for name, one in self.leftovers.items()}
        return {"leftovers": leftovers, "strikes": self._strikes}

    def inherit(self, head: Head | None, checkpoint: Checkpoint) -> None:
        """Starts to wait for the builds that a checkpoint lists as running or interrupted."""
        self.leftovers, self._strikes = {}, {}
        if head is None:
            return
        found, strikes = dict(checkpoint["leftovers"]), Counter[str](checkpoint["strikes"])
        for name, one in checkpoint["running"].items():
            found[f"{head.tenure}/{name}"] = {**one, "master": head.master, "epoch": head.tenure}
            strikes.update(() if head.is_final else map(str, one["requests"]))
        rows = (one for each in part(checkpoint, "requests").values() for one in each["rows"])
        unfinished = {str(one["id"]) for one in rows if not one["complete"]}
        self._strikes = {one: strikes[one] for one in strikes.keys() & unfinished}
        known, until = (
            {one.name for one in fields(_Leftover)},
            self._clock.seconds() + self._grace_s,
        )
        for name, one in found.items():
            # A restart of the same master is as safe as Buildbot's own.
            if one["master"] != self._name:
                given = {key: one[key] for key in one.keys() & known}
                self.leftovers[name] = _Leftover(**{**given, "until": until + one["stop_s"]})

    async def settle(self) -> None:
        """Ends the waits that are over."""
        for name, one in list(self.leftovers.items()):
            notice = self._board.get(STOPPED + one.master)
            if (
                one.builder
                and notice.get("tenure") == one.epoch
                and one.worker in notice["workers"]
            ):
                note(f"no longer waiting for build {one.buildid} of {one.master}: it has ended")
                del self.leftovers[name]
        await self._settling.settle(dict(self.leftovers), self._clock.seconds(), is_active=True)

    async def confirm(self, head: Head) -> None:
        """Tells the heir that this master's builds have ended. A lost worker may still be busy."""
        known = [one.name for one in self._master.workers if one.conn or latent.is_latent(one)]
        await self._board.put(
            STOPPED + head.master, tenure=head.tenure, workers=[ON_MASTER, *known]
        )

    def warnings(self) -> list[str]:
        """Says what builds wait for."""
        return status.held(self._master, self.leftovers.values())

    async def _forget(self, names: list[str]) -> None:
        for name in names:
            del self.leftovers[name]

    async def _hold(self, builder: Any, _requests: list[Request]) -> Hold | None:
        is_held = any(one.builder == builder.name for one in self.leftovers.values())
        return Hold(lambda _request: True) if is_held else None
