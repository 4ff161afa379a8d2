"""A checkpoint costs what has changed, however much an old site has left behind."""

# guarantee: large-sites

from __future__ import annotations

import contextlib
from unittest.mock import Mock

import pytest

from holdfast.buildbot.separate.checkpoints import records, tenure
from holdfast.buildbot.separate.checkpoints.journal import part
from tests.support.buildbot.history import LONG_AGO, add_pushes
from tests.support.checkout import ROOT

from ..edges import Database
from .parts import QUEUEING, builder, scheduler

OPEN = "select id from buildrequests where not complete order by id"


def start(site, pushes, *more, **config):
    with contextlib.closing((old := Database()).sql):
        add_pushes(old.query, range(1, pushes + 1), *more)
        old.query("analyze")
        return site.start("a", old.sql, **config)


def local_of(master):
    return master.master.service_manager.namedServices["Holdfast"].layout._duties._database


def steps_of_a_build(master):
    """Counts SQLite's steps in the plug-in's own transactions."""
    local = local_of(master)
    steps, run = [], local.run

    def counted(tables, work, *args):
        tables.db.set_progress_handler(lambda: steps.append(1), 1)
        result = work(tables, *args)
        tables.db.set_progress_handler(None, 1)
        return result

    local.run = lambda *args: run(counted, *args)
    master.hook("r")
    assert master.steps == ["job r"]
    return len(steps)


@pytest.mark.parametrize(
    "debris",
    [("xyz", "removed"), ("xyz", "away", 2 * LONG_AGO), ()],
    ids=["removed builder", "waiting builder", "former builders"],
)
def test_build_reads_no_more_beside_ten_times_the_debris(site, debris):
    config = {
        "builders": lambda: [builder(), builder("away", nextWorker=lambda *_: None)],
        "schedulers": lambda: [scheduler(), scheduler("away", fileIsImportant=lambda _: False)],
    }
    steps = []
    for pushes in (20, 200):
        site.node = type(site.node)()
        a = start(site, pushes, *debris, **config)
        steps.append(steps_of_a_build(a))
        a.kill()
    assert 0 < steps[1] <= steps[0]
    b = site.start("b", **config)
    assert (b.sql(OPEN), len(b.sql(OPEN))) == (a.sql(OPEN), 200 * bool(debris))
    last = (
        "select name, b.id, max(number) from builders b join builds on builderid = b.id group by 1"
    )
    assert b.sql(last) == a.sql(last)


def test_half_of_the_limit_names_the_requests_whose_cancellation_helps(site, monkeypatch):
    a = start(site, 4, "xyz", "removed", **QUEUEING)
    monkeypatch.setattr(records, "RECORD_BYTES_MAX", 2 * len(records.text_of(a.checkpoint())))
    assert a.warnings == ""
    a.hook("r")
    advice = "Cancel the waiting requests of 'removed' (4, from request 1000), 'job' (1, from"
    assert advice in a.warnings
    for request in a.sql(OPEN):
        assert a.control(f"buildrequests/{request}", "cancel").code == 200
    assert (a.warnings, site.log.count(advice)) == ("", 1)


@pytest.mark.parametrize("how", ["audit", "stop"])
def test_requests_that_another_program_has_ended_do_not_return(site, monkeypatch, how):
    a = start(site, 2, "x", "removed", **QUEUEING)
    assert not a.sql("select 1 from sqlite_temp_master where tbl_name = 'buildrequests'")
    a.sql("update buildrequests set complete = 1 where id = 1000")
    monkeypatch.setattr(tenure, "AUDIT_S", 5)
    site.wait(5) if how == "audit" else a.stop()
    assert a.replace().sql(OPEN) == [2000]


def test_checkpoint_overrides_the_edits_of_a_stopped_master(site):
    a = start(site, 1, ["former"], "removed")
    a.stop()
    (
        a.sql("update buildrequests set complete = 1"),
        a.sql("delete from builders where name = 'former'"),
    )
    again = a.restart()
    assert again.sql(OPEN) == [1000]
    assert "former" in again.sql("select name from builders")


def test_builder_that_is_removed_as_the_guide_says_stays_away(site, monkeypatch):
    monkeypatch.setattr(tenure, "AUDIT_S", 5)
    guide = (ROOT / "docs/buildbot/standby.md").read_text()
    statements = guide.partition("```sql")[2].partition("```")[0]
    a = start(site, 2, ["kept", "former"], "waiting")
    b = a.replace()
    a = a.restart(preferred=False)
    a.stop()
    for master in (a, b):
        master.database.executescript(statements + "pragma foreign_keys = off")
    # A master has only one connection here, whose triggers would not see another program.
    local_of(b).touches.clear()
    site.wait(2 * tenure.AUDIT_S)
    a = a.restart(preferred=False)
    b.stop()
    assert (a.role, a.sql(OPEN)) == ("active", [1000, 2000])
    for master in (a, b.restart()):
        assert master.sql("select name from builders order by 1") == ["job", "kept", "waiting"]
        assert not master.sql("pragma foreign_key_check(builds)")
    a.hook("r")
    assert a.steps == ["job r"]


def test_build_creates_no_trigger_for_tables_that_it_does_not_write(site):
    a = site.start("a")
    a.database.set_trace_callback(trace := Mock())
    a.hook("r")
    assert a.steps == ["job r"]
    assert "on main.builds " in str(trace.mock_calls)
    assert "on main.schedulers " not in str(trace.mock_calls)


def test_idle_master_reads_nothing_between_audits(site):
    a = start(site, 2, "x", "removed", **QUEUEING)
    assert list(part(a.checkpoint(), "build")) == ["2001"]
    a.database.set_trace_callback(trace := Mock())
    site.wait(5)
    assert "buildrequests" not in str(trace.mock_calls)


def test_request_that_was_running_at_three_losses_is_named(site):
    names = ["job", "other"]
    config = {
        "builders": lambda: list(map(builder, names)),
        "schedulers": lambda: list(map(scheduler, names)),
    }
    a = site.start("a", **config)

    def run_again(*held):
        again = site.create("a", a.database, **config)
        again.holds.update(held)
        site.run(again.master.startService())
        return again

    a.begin()
    [request] = a.sql(OPEN)
    for _ in range(2):
        a.kill()
        a = run_again(*names)
        a.hook("innocent")
        assert (sorted(a.running), a.warnings) == (names, "")
    named = f"three times, each time while running request {request} of 'job'"
    assert f"{named}. Not to wait" in a.replace().warnings
    a = run_again("job")
    assert a.warnings.endswith(named)
    a.finish("job")
    assert a.warnings == ""
