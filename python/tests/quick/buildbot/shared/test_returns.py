"""A retry waits for its worker for a limited time, and other builds keep out of its way."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from holdfast.buildbot.adapter.gate import Gate, Hold, Request
from holdfast.buildbot.shared.retries import returns

from .builds import Builds

GRACE_S = 120
ANOTHER = 99
"""The id of a request that is no retry."""


@pytest.fixture(autouse=True)
def _returns(builds: Builds, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(returns, "time", SimpleNamespace(monotonic=builds.site.clock.seconds))
    made = returns.Returns(builds.master, builds.records, lambda: GRACE_S)
    made.builders = {"b": builds.b}
    made.install()


def allowed(builds: Builds, request: int, config: Any) -> list[str]:
    """The workers that a request may get in a pass of its builder."""
    workers = (builds.w, builds.v)
    offered = [SimpleNamespace(worker=one) for one in workers if one.conn]
    builder = SimpleNamespace(name=config.name, config=config, workers=offered)
    waiting = Request(request, is_awaited=False)
    hold = builds.site.result(Gate.of(builds.master).looks[-1](builder, [waiting])) or Hold()
    return [one.name for one in workers if not hold.pair(waiting, one)]


def test_directory_and_last_place_are_reserved(builds: Builds) -> None:
    build = builds.start().run_step().finish()
    assert allowed(builds, build.request, builds.b) == ["w"]
    assert allowed(builds, ANOTHER, builds.b) == ["v"]
    assert allowed(builds, ANOTHER, builds.other) == ["w", "v"]
    builds.w.max_builds = 2
    assert allowed(builds, ANOTHER, builds.other) == ["w", "v"]
    builds.w.workerforbuilders["third"] = SimpleNamespace(isBusy=lambda: True)
    assert allowed(builds, ANOTHER, builds.other) == ["v"]


def test_build_that_cannot_resume_reserves_nothing(builds: Builds) -> None:
    builds.start().finish()
    builds.start(builds.request(2)).run_step().finish()
    builds.start(worker=builds.v).run_step().finish()
    builds.b.workernames.remove("v")
    assert allowed(builds, ANOTHER, builds.b) == ["w", "v"]


def test_running_build_reserves_its_worker_only_on_other_masters(builds: Builds) -> None:
    builds.start().run_step()
    assert allowed(builds, ANOTHER, builds.b) == ["w", "v"]
    builds.site.sql("UPDATE builds SET masterid = masterid + 1")
    assert allowed(builds, ANOTHER, builds.b) == ["v"]


@pytest.mark.parametrize(
    ("worker", "seconds"),
    [("away", GRACE_S), ("lost", returns.LOST_S), ("back", returns.TURN_S), ("offered", GRACE_S)],
)
def test_reservation_ends(builds: Builds, worker: str, seconds: float) -> None:
    build = builds.start().run_step()
    (build.lose_worker() if worker == "lost" else build).finish()
    builds.w.max_builds = 1
    if worker in ("away", "lost"):
        builds.w.conn = None
    passing = builds.b if worker == "offered" else builds.other
    for leap, workers in [(0, ["v"]), (seconds - 1, ["v"]), (1, ["w", "v"])]:
        builds.site.clock.advance(leap)
        assert allowed(builds, ANOTHER, passing) == workers
