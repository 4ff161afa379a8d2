"""A site with another message queue adds the plug-in, changes settings, and removes it."""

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


def test_comes_changes_and_goes_by_sighup(farm):
    master = farm.hosts[0]
    build(farm, "stock")
    with farm.holding("main"):
        master.hook("throughout")
        farm.running("throughout")
        for step, plugin in (
            ("added", farm.plugin),
            ("in place", farm.plugin),
            ("changed", {**farm.plugin, "lease": 5, "master_name": "renamed"}),
            ("removed", None),
        ):
            master.reconfigure(plugin=plugin)
            master.hook(step, "chain")
            farm.wait(lambda one=step: farm.results(one) == [SUCCESS] * 3, f"{step} is built")
    farm.wait(lambda: farm.results("throughout") == [SUCCESS], "the build goes on")
    assert farm.sql(ROWS) == []
    assert farm.lines("bot") == [["a", "start"], ["a", "stop"]]
    assert "as master 'renamed'" in master.log()
    assert_each_once(farm)


def test_changes_that_stock_has_built_meanwhile_are_not_built_again(farm):
    master, other = farm.hosts
    # A start that fails half-way is undone, and the next reconfiguration tries again.
    master.ask("""
    from holdfast.buildbot.shared.database.feed import Feed
    stock = Feed.open_ledgers

    async def fail(*_):
        Feed.open_ledgers = stock
        raise OSError("only once")

    Feed.open_ledgers = fail
    """)
    master.write_config(plugin=farm.plugin)
    master.signal(signal.SIGHUP)
    master.wait_log("partially applied")
    assert "members" not in farm.column(ROWS)
    master.excuse_errors()
    master.reconfigure()
    assert "members" in farm.column(ROWS)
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
