"""The judge of masters with a database each finds each kind of fault, and draws fair histories."""

from __future__ import annotations

import pytest

from tests.support.buildbot.judge.histories import (
    Amend,
    ClusterFails,
    FastForward,
    Hook,
    Kill,
    Reconfigure,
    Start,
    Tag,
    WorkerHangs,
    World,
    draw,
)
from tests.support.buildbot.judge.verdict import Cause, Request, faults


def built(commit, master="a", **changes):
    """A deploy, which a poll has caused in the step that has the commit's number."""
    usual = {
        "configuration": "x",
        "builder": "deploy",
        "branch": "main",
        "target": "site",
        "step": commit,
        "cause": Cause.POLL,
        "is_built": True,
        "is_repeat": False,
    }
    return Request(commit=commit, master=master, **{**usual, **changes})


def kinds(stock, plugin):
    return sorted({line.split(": ")[1] for line in faults(stock, plugin)})


STOCK = [built(1), built(1, "b"), built(2), built(2, "b")]
LOST, FOREIGN = "never built", "not built on stock"
STALE, DOUBLED = "built last, and older than on stock", "built too often"


@pytest.mark.parametrize(
    ("plugin", "found"),
    [
        ([built(1), built(2, "b")], []),
        ([built(2)], [LOST]),
        ([built(1, is_built=False), built(2)], [LOST]),
        ([built(0), built(1), built(2)], [FOREIGN]),
        ([built(1, configuration="y"), built(2)], [LOST, FOREIGN]),
        ([built(1, branch="release"), built(2)], [LOST, FOREIGN]),
        ([built(1, target="other"), built(2)], [LOST, FOREIGN]),
        ([built(2, "b"), built(1)], [STALE]),
        ([built(2, "b"), built(1), built(2, is_repeat=True)], []),
        ([built(1), built(2, "b"), built(2, "b", is_repeat=True)], [DOUBLED]),
        ([built(1), built(2), built(2, "b")], [DOUBLED]),
    ],
)
def test_each_kind_of_fault_is_found(plugin, found):
    assert kinds(STOCK, plugin) == found


def test_unshared_source_makes_the_same_requests_at_the_same_time():
    first, late = built(1, is_shared=False), built(1, is_shared=False, step=2)
    assert kinds([first], [first]) == []
    assert kinds([first], [late]) == ["unshared, and not on stock", "unshared, and only on stock"]


def test_fault_names_its_request():
    assert faults([built(1, "b")], []) == [
        "x: never built: deploy of 1 on main for 'site' (b, step 1)"
    ]


def test_request_collapses_only_into_a_later_build_of_its_configuration_and_branch():
    old, new = built(1, builder="build"), built(2, builder="build")
    skipped = built(1, builder="build", is_built=False)
    assert kinds([old, new], [new, skipped]) == []
    assert kinds([skipped, new], [old, new]) == []
    assert kinds([skipped, new], [new]) == [LOST]
    for other in ({"configuration": "y"}, {"branch": "release"}):
        elsewhere = built(2, builder="build", **other)
        assert kinds([old, elsewhere], [elsewhere, skipped]) == [LOST]


def test_each_hook_may_build_once_beside_the_poll():
    hooks = [built(1, master, step=2, cause=Cause.HOOK) for master in "ab"]
    assert kinds([*STOCK[:2], *hooks], [built(1), *hooks]) == []
    assert kinds([*STOCK[:2], *hooks], [*STOCK[:2], *hooks]) == [DOUBLED]


def test_master_that_joins_a_running_poller_builds_nothing_again():
    again = [built(commit, "b", step=9, cause=Cause.COPY) for commit in (0, 1)]
    assert kinds([built(1), *again], [built(1)]) == []
    assert kinds([built(1), *again], [built(1), *again]) == [DOUBLED, FOREIGN]


def test_master_that_returns_alone_may_find_a_commit_on_another_branch():
    first = built(1, branch="release")
    again = built(1, "b", step=9, cause=Cause.RETURN)
    assert kinds([first, again], [first]) == []
    assert kinds([again], []) == [LOST]


def test_seeds_give_fair_histories_with_each_kind_of_event():
    assert draw(1) == draw(1) != draw(2)
    seen = set()
    for seed in range(200):
        world = World()
        for event in draw(seed):
            is_new = isinstance(event, Start) and event.setup is not None
            needs_polls = is_new or isinstance(event, (Amend, FastForward, Reconfigure))
            assert world.has_cluster or not needs_polls
            world.apply(event)
            seen.add(type(event))
        assert world.running == set(world.setups)
        assert world.has_cluster
        assert not world.without_worker
        polling = {one for one in world.setups.values() if one.shares}
        assert len(polling) == len({one.poller for one in polling})
    assert seen >= {Amend, ClusterFails, FastForward, Reconfigure, Hook, Kill, Tag, WorkerHangs}
