"""A draining master takes the requests that its builds wait for, and no others."""

# guarantee: lossless-clean-stop

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.plugins import util

from holdfast.buildbot.shared.standby.needs import Child, Running, Waiting

DB, BOARD = util.MasterLock("db"), util.WorkerLock("board")


def needed(*, is_started=False, locks=(), builder="other", holds=None, wants=None, **worker):
    """The own build 1 waits for request 10. The heir's build 2 on ``w`` waits for request 20."""
    config = SimpleNamespace(workernames=["w"], locks=locks)
    master = SimpleNamespace(
        botmaster=SimpleNamespace(builders={"child": SimpleNamespace(config=config)}),
        workers=SimpleNamespace(workers={"w": SimpleNamespace(**worker)}),
    )
    running = [Running(2, 5, builder, "w"), *[Running(3, 10, "child", "v")] * is_started]
    children = [Child(10, 1, "child"), Child(20, 2, "unknown")]
    return Waiting(master, running, children, holds or {}, wants or {}).requests_behind([1])


@pytest.mark.parametrize(
    ("case", "requests"),
    [
        ({}, {10}),
        ({"holds": {"2": ["db"]}, "wants": {"1": ["db"]}}, {10, 20}),
        ({"holds": {"2": ["board@w"]}, "wants": {"1": ["board@v"]}}, {10}),
        ({"holds": {"2": ["db"]}, "wants": {"3": ["db"]}, "is_started": True}, {20}),
        ({"holds": {"2": ["db"]}, "locks": [DB.access("counting")]}, {10, 20}),
        ({"holds": {"2": ["db"]}, "locks": [BOARD]}, {10}),
        ({"holds": {"2": ["board@w"]}, "locks": [BOARD]}, {10, 20}),
        ({"holds": {"2": ["db"]}, "locks": util.Property("locks")}, {10, 20}),
        ({"holds": {"1": ["a"], "2": ["b"]}, "wants": {"1": ["b"], "2": ["a"]}}, {10, 20}),
        ({"max_builds": 2}, {10}),
        ({"max_builds": 1}, {10, 20}),
        ({"builder": "child"}, {10, 20}),
    ],
)
def test_heirs_child_is_needed_only_if_its_parent_is_in_the_way(case, requests):
    assert needed(**case) == requests
