"""A site with another message queue moves to the plug-in, changes settings, and goes back."""

# guarantee: unchanged-schema

from __future__ import annotations

import signal

import pytest

from .farm import SUCCESS

ROWS = (
    "SELECT o.name FROM object_state JOIN objects o ON id = objectid "
    "WHERE class_name LIKE 'holdfast.%' AND o.name NOT IN ('site', 'ceilings')"
)


@pytest.fixture(scope="module")
def farm(new_farm):
    with new_farm(a={"mq": "other", "plugin": None}, b={"mq": "other"}) as farm:
        farm.start(farm.hosts[0])
        yield farm


def build(farm, revision):
    farm.hosts[0].hook(revision, "chain")
    farm.wait(lambda: farm.results(revision) == [SUCCESS] * 3, f"{revision} is built")
    farm.settle()


def assert_each_once(farm):
    changes = farm.column("SELECT revision FROM changes WHERE project = 'chain' ORDER BY changeid")
    assert farm.scheduled("chain") == farm.scheduled("after") == changes
    ended = len(farm.sql("SELECT id FROM builds UNION ALL SELECT id FROM buildsets"))

    def told():
        return [line for line in farm.lines("told") if line[3] in ("finished", "complete")]

    farm.wait(lambda: len(told()) >= ended, "all are reported")
    farm.check()


def assert_needs_a_restart(master, plugin):
    master.write_config(plugin=plugin)
    master.forget_log()
    master.signal(signal.SIGHUP)
    master.wait_log("on or off; restart the master")
    master.wait_log("seconds)")
    master.excuse_errors()


def test_comes_and_goes_by_a_restart_and_changes_by_sighup(farm):
    master = farm.hosts[0]
    assert_needs_a_restart(master, farm.plugin)
    build(farm, "stock")
    assert farm.sql(ROWS) == []
    master.stop()
    farm.start(master)
    with farm.holding("main"):
        master.hook("throughout")
        farm.running("throughout")
        master.reconfigure(plugin={**farm.plugin, "lease": 5, "master_name": "renamed"})
        assert_needs_a_restart(master, None)
        master.hook("changed", "chain")
        farm.wait(lambda: farm.results("changed") == [SUCCESS] * 3, "the plug-in goes on")
    farm.wait(lambda: farm.results("throughout") == [SUCCESS], "the build goes on")
    assert farm.lines("bot") == [["a", "start"]]
    assert "as master 'renamed'" in master.log()
    assert_each_once(farm)


def test_changes_that_stock_has_built_meanwhile_are_not_built_again(farm):
    master, other = farm.hosts
    build(farm, "before")
    # Its rows stay, and look like those of a dead master.
    master.kill()
    master.write_config(plugin=None)
    farm.start(master)
    build(farm, "by stock")
    with farm.holding("main"):
        master.hook("on stock")
        farm.running("on stock")
        farm.start(other)
        other.wait_log("now runs without the plug-in")
    farm.wait(lambda: farm.results("on stock") == [SUCCESS], "it keeps its build")
    farm.settle()
    master.stop()
    other.hook("after", "chain")
    farm.wait(lambda: farm.results("after") == [SUCCESS] * 3, "the heir builds")
    assert_each_once(farm)
