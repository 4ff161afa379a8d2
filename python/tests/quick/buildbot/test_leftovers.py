"""How long an heir waits for a dead master's commands, and which instances it removes."""

# guarantee: fast-standby-takeover, database-identity

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from buildbot.process.buildstep import BuildStep
from buildbot.worker.latent import AbstractLatentWorker
from buildbot.worker.protocols import null, pb
from twisted.internet import defer, task

from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.gates import footprints
from holdfast.buildbot.gates.leftovers import Leftovers
from holdfast.buildbot.gates.traces import Leftover

GRACE_S = 20


def waited_s(worker: object, *, has_beaten: bool = True, **footprint: object) -> int:
    """The seconds until the active master forgets a leftover on a worker."""
    clock, forget = task.Clock(), AsyncMock()
    master = SimpleNamespace(reactor=clock, workers=SimpleNamespace(workers={"w": worker}))
    leftovers = Leftovers(master, forget, lambda _: has_beaten, is_supervised=False)
    rows = {"row": Leftover("w", until=GRACE_S, **footprint)}
    for seconds in range(2 * GRACE_S):
        if defer.ensureDeferred(leftovers.settle(rows, seconds, is_active=True)).result:
            forget.assert_awaited_once_with(["row"])
            return seconds
        clock.advance(1)
    pytest.fail("the wait outlasts the grace")


@pytest.mark.parametrize(
    ("connection", "stop_s", "seconds"),
    [
        (pb.Connection, 0, 0),
        (pb.Connection, 8, 8),
        (null.Connection, 0, GRACE_S),
        (None, 0, GRACE_S),
    ],
)
def test_only_a_remote_login_shows_that_a_command_stops(
    connection: type | None, stop_s: int, seconds: int
) -> None:
    worker = SimpleNamespace(conn=connection and Mock(connection))
    assert waited_s(worker, stop_s=stop_s) == seconds


@pytest.mark.parametrize(
    ("has_beaten", "name", "removed"),
    [(True, "other", ["other"]), (False, "other", []), (False, "own", ["own"])],
)
def test_copy_of_a_database_removes_no_instance_of_the_original(
    has_beaten: bool, name: str, removed: list[str]
) -> None:
    stopped = []

    class Cloud(AbstractLatentWorker):
        masterhash = "own"

        def stop_instance(self, _fast: bool) -> None:
            stopped.append(self.masterhash)

    waited_s(Cloud("w", "secret"), has_beaten=has_beaten, instance={"hash": name})
    assert stopped == removed


def test_time_to_stop_is_stored_before_the_command_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    commands, writing = [], defer.Deferred()

    class Step(BuildStep):
        def runCommand(self, command: object) -> None:  # noqa: N802
            commands.append(command)

    monkeypatch.setattr(footprints, "BuildStep", Step)
    step, master = Step().get_step_factory().buildStep(), Mock()
    step.build = SimpleNamespace(
        buildid=1,
        requests=[],
        workername="w",
        workerforbuilder=SimpleNamespace(worker=None),
        currentStep=step,
        executedSteps=[step],
    )
    master.botmaster.builders = {"b": SimpleNamespace(building=[step.build])}
    footprints.Footprints(master, Patches(), store := Mock(return_value=writing))
    step.runCommand(command := SimpleNamespace(args={"sigtermTime": 8}))
    _, stored = store.call_args.args
    assert (stored["build/1"].stop_s, commands) == (8, [])
    writing.callback(None)
    assert commands == [command]
