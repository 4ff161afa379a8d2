"""The last stamps of ``createAbsoluteSourceStamps`` follow their change sources."""

from __future__ import annotations

import pytest
from buildbot.schedulers.basic import SingleBranchScheduler

from .services import Poller


def scheduler(name="s"):
    codebases = {one: {"repository": one, "revision": None} for one in ("app", "lib")}
    return SingleBranchScheduler(
        name,
        branch="main",
        builderNames=["b"],
        codebases=codebases,
        createAbsoluteSourceStamps=True,
    )


def push(codebase, revision):
    change = {"codebase": codebase, "repository": codebase, "revision": revision, "branch": "main"}
    return lambda source: source.master.data.updates.addChange(author="a", comments="", **change)


def last_built(world):
    buildsets = world.result(world.master.data.get(("buildsets",)))
    return {one["codebase"]: one["revision"] for one in buildsets[-1]["sourcestamps"]}


@pytest.fixture
def a(world):
    """Has built ``app`` itself, and then another master has found a newer revision."""
    b = world.another("b")
    for master, revision in [(world, "old"), (b, "new")]:
        master.result(master.master.data.updates.findBuilderId("b"))
        master.start(schedulers=[scheduler()])
        master.poll(push("app", revision))
        master.configure()
    return world


def test_master_builds_with_the_stamp_that_another_has_found(a):
    a.start(schedulers=[scheduler()])
    a.poll(push("lib", "1"))
    assert last_built(a) == {"app": "new", "lib": "1"}
    a.network.fail("ListState")
    a.result(push("lib", "2")(a.source))
    assert last_built(a) == {"app": "new", "lib": "2"}


def test_later_hook_replaces_a_shared_stamp(a):
    a.result(push("app", "hook")(a.start(schedulers=[scheduler()])))
    a.poll(push("lib", "1"))
    assert last_built(a) == {"app": "hook", "lib": "1"}


@pytest.mark.parametrize(("source", "name", "app"), [("own", "s", "old"), ("forge", "other", None)])
def test_other_source_or_scheduler_keeps_its_own_stamps(a, source, name, app):
    a.start(Poller(source), schedulers=[scheduler(name)], share=[source])
    a.poll(push("lib", "1"))
    assert last_built(a) == {"app": app, "lib": "1"}
