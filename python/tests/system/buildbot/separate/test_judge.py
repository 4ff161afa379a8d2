"""Masters with a database each build what stock builds, and shared pollers build it once."""

# guarantee: no-lost-change, old-commits-do-not-run-last

from __future__ import annotations

import functools
import os
import random
from collections import Counter

import pytest

from tests.support.buildbot.judge.histories import (
    Amend,
    Backup,
    Commit,
    FastForward,
    Hook,
    Kill,
    Reconfigure,
    Restore,
    Setup,
    Start,
    Stop,
    Tag,
    WorkerHangs,
    WorkerLeaves,
    WorkerReturns,
    draw,
    listing,
)
from tests.support.buildbot.judge.verdict import faults
from tests.support.checkout import PREVIOUS
from tests.support.cluster import wait_until

from . import replay

pytestmark = pytest.mark.full

SEEDS = 8
own = functools.partial(Setup, is_shared=False)
TAGS = Setup("tags")
NEW_TAGS = (Commit("main"), Tag("main")) * 3
BEFORE_RESTORE = (Start("a", TAGS), Start("b", TAGS), Backup(), *NEW_TAGS, Stop("b"), Stop("a"))


def killed_in_a_build(a, b, returning):
    killed = (Start("a", a), Start("b", b), WorkerHangs("a"), Commit("main"), Kill("a"))
    return (*killed, Commit("main"), Start("a", returning), WorkerReturns("a"))


FIXED = {
    "own-deploys": (
        Start("a", Setup(None, "a")),
        Start("b", Setup(None, "b", is_picky=True)),
        WorkerLeaves("b"),
        Commit("main"),
        Hook("main", "ab"),
        Commit("main"),
        Hook("main", "b"),
        Hook("main", "a"),
        WorkerReturns("b"),
    ),
    "fast-forward": (
        Start("a", own("both")),
        Start("b", own("release")),
        Commit("main"),
        FastForward("release", "main"),
    ),
    "new-masters": (
        Commit("release", 3),
        Tag("release"),
        Start("a", own("main")),
        Start("b", own("tags")),
        Start("c", own("release")),
        Commit("release"),
        Tag("release"),
    ),
    "default-branch": (
        Start("a", own("main")),
        Start("b", own("default")),
        Commit("main", 3),
        Kill("a", then=Amend("main")),
        Start("a"),
    ),
    "own-builders": (
        Start("a", own("main", "linux")),
        Start("b", own("main", "windows")),
        Commit("main"),
    ),
    "patterns": (
        Start("a", own("main-pattern")),
        Start("b", own("release-pattern")),
        Commit("main"),
        Commit("release"),
    ),
    "new-env": killed_in_a_build(Setup("main"), Setup("main"), Setup("main", env="new")),
    "logins": killed_in_a_build(Setup("main", login="one"), Setup("main", login="two"), None),
    "setting-and-back": (
        Start("a", TAGS),
        Start("b", TAGS),
        Stop("b"),
        Reconfigure("a", Setup("tags", category="new")),
        *NEW_TAGS,
        Reconfigure("a", TAGS),
    ),
    "restore": (*BEFORE_RESTORE, Restore(), Start("a"), Start("b"), *NEW_TAGS[:2]),
    "restore-under-a-master": (Start("a", TAGS), Backup(), *NEW_TAGS, Restore(), *NEW_TAGS[:2]),
    "new-master-first": (
        Start("a", Setup("main", has_plugin=False)),
        Stop("a"),
        Commit("main"),
        Start("b", Setup("main")),
        Start("a", Setup("main")),
        Commit("main"),
    ),
}
"""The histories in which a release has differed from stock."""
KNOWN_FAULTS = {
    "own-builders": "the master b: never built: deploy of 5 on main for 'windows'",
    "patterns": "the master b: never built: deploy of 6",
    "new-env": "built last, and older than on stock: deploy of 5",
    "setting-and-back": "built too often: deploy of 5",
    "restore": "built too often: deploy of 5",
    "new-master-first": "never built: deploy of 5",
}
"""What 0.13.0 does with some of them."""


@pytest.fixture(scope="module")
def on_stock(site, tmp_path_factory):
    @functools.cache
    def play(history):
        return replay.on_stock(site, tmp_path_factory.mktemp("judge") / "stock", history)

    return play


@pytest.fixture
def judge(site, tmp_path_factory, on_stock):
    def play(history, release=None):
        print(listing(history))
        stock = on_stock(history)
        path = tmp_path_factory.mktemp("judge") / "plugin"
        return faults(stock, replay.with_plugin(site, path, history, release))

    return play


@pytest.mark.parametrize("name", FIXED)
def test_masters_that_differ_build_as_on_stock(judge, name):
    assert judge(FIXED[name]) == []


@pytest.mark.parametrize("name", KNOWN_FAULTS)
def test_judge_finds_a_known_fault(judge, name):
    found = "\n".join(judge(FIXED[name], "0.13.0"))
    print(found)
    assert KNOWN_FAULTS[name] in found


def test_tags_repeat_after_a_restore_if_a_master_without_their_progress_is_first(judge):
    found = judge((*BEFORE_RESTORE, Restore(), Start("b"), Start("a")))
    assert {one.split(": ")[1] for one in found} == {"built too often"}


def test_random_histories_build_as_on_stock(judge):
    chosen = os.environ.get("HOLDFAST_SEED")
    for seed in [int(chosen)] if chosen else random.sample(range(1 << 32), SEEDS):
        print(f"HOLDFAST_SEED={seed}")
        history = draw(seed)
        found = judge(history)
        assert not found, "\n".join([f"HOLDFAST_SEED={seed}", listing(history), *found])


def named(poller, **more):
    return Setup(poller, name="project", **more)


UPGRADES = {
    "second-unshared": [named("main"), named("main"), named("release", is_shared=False)],
    "second-shared": [named("main", is_shared=False), named("release"), named("release")],
    "waiter-unshared": [own("both"), own("both")],
    "login": [Setup("both", login="secret")] * 2,
}
"""The setups of the masters, which start in this order. The second kind of poller has ``#2``."""


@pytest.mark.parametrize("order", [sorted, reversed])
@pytest.mark.parametrize("site_name", UPGRADES)
def test_upgrade_loses_no_commit_and_builds_no_old_one(site, tmp_path_factory, site_name, order):
    setups = dict(zip("abc", UPGRADES[site_name]))
    commits, amends = [Commit("main"), Commit("release")], [Amend("main"), Amend("release")]
    path = tmp_path_factory.mktemp("judge") / "upgrade"
    with replay.one_node() as cluster, replay.Replay(site, path, cluster) as masters:
        world = masters.world
        old = set(world.parents)
        masters.play([*map(Start, setups, setups.values()), *commits], PREVIOUS)
        known = set(world.parents)
        for name in order(setups):
            masters.play([Stop(name), *commits, Start(name), *amends])
        requests = masters.play(commits)
        with cluster.client(namespace="judge") as client:
            wait_until(lambda: "secret" not in names_in(client), lambda: names_in(client))
            owned = client.changesources.list_changesources(active=True)
    assert [one.name for one in owned] in (["project"], [replay.URL], [])
    built = Counter(one.commit for one in requests if one.builder == "deploy" and one.is_built)
    assert set(built) == set(world.parents) - old
    # Two masters that end to share a poller both build.
    once = known - old if site_name == "waiter-unshared" else built
    assert {built[one] for one in once} == {1}


def names_in(client):
    return str([client.state.list_objects(), client.changesources.list_changesources()])
