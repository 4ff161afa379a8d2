"""Rows that Buildbot's own connectors write on one master mean the same on its heir."""

from __future__ import annotations

import functools
import json
import time
from dataclasses import replace

import pytest
import sqlalchemy as sa
from buildbot.process.results import CANCELLED, FAILURE, RETRY, SKIPPED, SUCCESS

from holdfast.buildbot.separate.checkpoints import adopting, local, reading, rows
from holdfast.buildbot.separate.checkpoints.reading import Debts
from holdfast.buildbot.separate.checkpoints.records import Unreadable, joined
from holdfast.buildbot.separate.checkpoints.succession import Membership

from ..connectors.databases import Reactor, running_master

wait = Reactor.wait
DEBTS = Debts(frozenset({("s", "Scheduler")}))


class Database:
    def __init__(self, master):
        self.db, self.local = master.db, local.Local(master.db.pool)
        master.masterid = 1

    def run(self, work, *args):
        return wait(self.local.run, work, *args)

    def sql(self, query):
        return self.run(lambda tables: tables.run(query))

    def read(self, debts=DEBTS, before=None, reader=None):
        reader = reader or reading.Reader(self.local.touches, before or {})
        self.run(functools.partial(reader.read, is_audit=False), debts, time.time())
        return json.loads(joined(reader.entries.texts))

    def adopt(self, checkpoint):
        self.run(adopting.adopt, checkpoint, 1, "a")

    def builder(self, name):
        return wait(self.db.builders.findBuilderId, name)

    def change(self, revision, **more):
        changeid = wait(self.db.changes.addChange, revision=revision, branch="main", **more)
        return wait(self.db.changes.getChange, changeid)

    def buildset(self, *builders, stamp=None, waited_for=False, **more):
        """Returns the ids of the requests."""
        stamp = stamp or {"repository": "", "project": "", "codebase": ""}
        ids = list(map(self.builder, builders))
        add = self.db.buildsets.addBuildset
        return list(wait(add, [stamp], "why", {"p": (1, "s")}, ids, waited_for, **more)[1].values())

    def build(self, request, builder, results=None):
        wait(self.db.buildrequests.claimBuildRequests, [request])
        buildid, _ = wait(self.db.builds.addBuild, self.builder(builder), request, 1, 1, "")
        if results is not None:
            wait(self.db.builds.finishBuild, buildid, results)
            wait(self.db.buildrequests.completeBuildRequests, [request], results)
        return buildid

    def state(self, **values):
        objectid = wait(self.db.state.getObjectId, "s", "site.Scheduler")
        for key, value in values.items():
            wait(self.db.state.setState, objectid, key, value)
        return objectid

    def waiting(self):
        found = wait(self.db.buildrequests.getBuildRequests, claimed=False)
        return sorted((one.buildrequestid, one.buildername) for one in found)


@pytest.fixture
def a(tmp_path, template):
    with running_master(tmp_path, template, "a") as master:
        yield Database(master)


@pytest.fixture
def b(tmp_path, template):
    with running_master(tmp_path, template, "b") as master:
        yield Database(master)


def test_heir_has_the_same_checkpoint_also_after_a_second_adoption(a, b):
    change = a.change("r", files=["é"], comments="\0'\"", properties={"p": ([1], "Change")})
    a.buildset("x", "y", stamp=change.sourcestampid)
    patch = {"patch_body": b"\xff", "patch_level": 1, "patch_author": "", "patch_comment": ""}
    a.buildset("x", stamp={"repository": "", "project": "", "codebase": "lib", **patch})
    a.state(upstream_bsids=[1], last_build=7)
    scheduler = wait(a.db.schedulers.findSchedulerId, "s")
    wait(a.db.schedulers.classifyChanges, scheduler, {a.change("waits").changeid: True})
    wait(a.db.schedulers.enable, scheduler, False)
    wait(a.db.workers.set_worker_paused, wait(a.db.workers.findWorkerId, "w"), True, "broken")
    b.builder("y"), b.state(stale=1)
    for _ in range(2):
        b.adopt(a.read())
        assert b.read() == a.read()
    assert wait(b.db.changes.getChange, change.changeid) == change
    [stamp] = wait(b.db.buildsets.getBuildset, 2).sourcestamps
    assert wait(b.db.sourcestamps.getSourceStamp, stamp).patch.body == b"\xff"
    assert b.sql("select count(*) from change_files") == [(1,)]
    assert b.sql("select name, pause_reason from workers where paused") == [("w", "broken")]
    assert b.sql("select name, enabled, changeid from schedulers, scheduler_changes") == [
        ("s", 0, 2)
    ]


def test_reporters_find_the_red_half_of_a_buildset_and_the_previous_result(a, b):
    for results in (SUCCESS, FAILURE):
        a.build(*a.buildset("y"), "y", results)
    a.sql("update buildsets set complete = 1")
    red, running = a.buildset("x", "y")
    a.build(red, "x", FAILURE), a.build(running, "y")
    a.build(*a.buildset("x"), "x", SUCCESS)
    b.adopt(a.read())
    builds = "select name, number, results from builds join builders b on b.id = builderid"
    wanted = [("x", 1, FAILURE), ("x", 2, SUCCESS), ("y", 2, FAILURE), ("y", 3, RETRY)]
    assert sorted(b.sql(builds)) == wanted
    assert (b.waiting(), b.run(adopting.ripe)) == ([(running, "y")], [4])


def test_builders_keep_their_ids_and_a_virtual_build_is_retried(a, b):
    a.build(*a.buildset("x"), "virtual")
    ids = {"x": 1, "virtual": 2, "only here": 4}
    for name in reversed(ids):
        b.sql(f"insert into builders_tags values (null, {b.builder(name)}, {ids[name]})")
    b.adopt(a.read())
    assert b.run(adopting.builder_ids) == ids
    b.adopt(a.read())
    assert b.run(adopting.builder_ids) == ids
    assert b.sql("select * from builders_tags where builderid != tagid") == []
    assert b.waiting() == [(1, "x")]


def test_only_the_awaited_child_is_cancelled(a, b):
    parent = a.build(*a.buildset("parent"), "parent")
    a.buildset("awaited", waited_for=True, parent_buildid=parent)
    a.buildset("free", parent_buildid=parent)
    b.adopt(a.read())
    assert b.waiting() == [(1, "parent"), (3, "free")]
    assert b.sql("select results, parent_buildid from buildsets")[1:] == [(CANCELLED, 1), (-1, 1)]


def test_returning_master_keeps_nothing_that_the_checkpoint_lacks(a):
    [request] = a.buildset("x")
    checkpoint = a.read()
    a.build(request, "x"), a.buildset("x"), a.state(upstream_bsids=[2])
    wait(a.db.schedulers.findSchedulerId, "s")
    a.adopt(checkpoint)
    assert (a.waiting(), a.sql("select * from object_state")) == ([(request, "x")], [])


def test_debts_of_busy_schedulers_are_in_the_checkpoint(a):
    objectid, before = a.state(last_build=1, upstream_bsids=[2]), a.read()
    a.buildset("x"), a.buildset("x"), a.sql("update buildsets set complete = 1")
    a.change("r"), a.state(last_build=2)
    debts = replace(DEBTS, changes={"s": [1, 9]}, upstream={objectid: [1]}, firing={"s"})
    found = a.read(debts, before)
    state = {"last_build": "1", "lastTrigger": "null", "upstream_bsids": "[1, 2]"}
    assert (found["state/site.Scheduler/s"], found["owed/s"]) == (state, [1])
    assert found.keys() >= {"change/1", "set/1", "set/2"}


@pytest.mark.parametrize(("most", "size", "blamed"), [(3, 0, 3), (2, 0, 3), (1, 0, 2), (3, 1, 1)])
def test_merged_changes_stay_on_the_blame_list(a, monkeypatch, most, size, blamed):
    monkeypatch.setattr(rows, "BLAMED_MAX", most)
    a.buildset("x", stamp=a.change("built").sourcestampid)
    collapsed = a.buildset("x", stamp=a.change("collapsed").sourcestampid)
    wait(a.db.buildrequests.completeBuildRequests, collapsed, SKIPPED)
    a.change("waited", comments="x" * size * rows.BLAMED_BYTES_MAX)
    a.buildset("x", stamp=a.change("last").sourcestampid)
    assert a.read()["set/3"]["changes"] == [4, 3, 2][:blamed]


def test_collapse_takes_no_pruned_change_from_a_blame_list(a):
    a.local.listen()
    reader = reading.Reader(a.local.touches, {})
    collapsed, _ = (a.buildset("x", stamp=a.change(one).sourcestampid) for one in "ab")
    a.read(reader=reader), a.change("newer"), wait(a.db.changes.pruneChanges, 1)
    wait(a.db.buildrequests.completeBuildRequests, collapsed, SKIPPED)
    assert a.read(reader=reader)["set/2"]["changes"] == [2]


def test_first_master_cancels_what_stock_would_never_finish(a):
    stuck, _, ended = (a.buildset("x") for _ in range(3))
    a.sql(f"insert into buildrequest_claims values ({stuck[0]}, 7, 1)")
    a.build(*ended, "x", SUCCESS)
    assert a.run(adopting.cancel_stuck, 1) == 2
    a.adopt(a.read())
    assert (a.waiting(), a.run(adopting.ripe)) == ([(2, "x")], [])


def test_unknown_column_changes_nothing(a):
    a.buildset("x")
    checkpoint = a.read()
    checkpoint["set/1"]["row"]["id) values (1); --"] = 1
    with pytest.raises(Unreadable, match="has no column"):
        a.adopt(checkpoint)
    assert a.waiting() == [(1, "x")]


def test_new_ids_and_numbers_skip_ahead(a):
    a.local.listen()
    a.local.floor, a.local.numbers = 1000, {a.builder("x"): 7}
    assert [a.change(one).changeid for one in "ab"] == [1000, 1001]
    assert a.buildset("x", "y") == [1000, 1001]
    a.build(1000, "x"), a.build(1001, "y")
    assert a.sql("select id, number from builds order by id") == [(1000, 8), (1001, 1)]
    a.local.floor = 2000
    wait(a.db.builds.finishBuild, 1000, SUCCESS)
    assert a.sql("select id from builds where results = 0") == [(1000,)]


@pytest.mark.parametrize("change", ["masters set last_active = 1e10", "changes set changeid = 2"])
def test_run_without_the_setting_ends_the_membership(a, change):
    a.local.listen()
    a.run(local.record, Membership("site"))
    a.change("r")
    assert a.run(local.is_member)
    wait(a.db.masters.setMasterState, wait(a.db.masters.findMasterId, "a"), True)
    assert a.run(local.is_member)
    a.sql("update masters set last_active = 0")
    a.sql("insert into masters values (2, 'new host', '', 0, 1e10)")
    assert a.run(local.is_member)
    a.sql(f"update {change}")
    assert not a.run(local.is_member)
    assert not a.run(local.is_member)


def test_only_a_write_that_may_change_the_work_calls_for_a_checkpoint(a):
    a.local.listen()
    [request] = a.buildset("x")
    buildid, before = a.build(request, "x"), a.local.writes
    a.waiting(), wait(a.db.steps.addStep, buildid, "step", "")
    with pytest.raises(sa.exc.IntegrityError):
        wait(a.db.pool.do, lambda conn: conn.execute(a.db.model.steps.insert()))
    assert a.local.writes == before
    wait(a.db.pool.do, lambda conn: conn.execute(sa.text("delete from changes")).close())
    assert a.local.writes > before


def test_next_checkpoint_has_new_results_and_keeps_a_pruned_change(a):
    a.local.listen()
    reader, debts = reading.Reader(a.local.touches, {}), replace(DEBTS, changes={"s": [1]})
    [request] = a.buildset("x", stamp=a.change("r").sourcestampid)
    buildid, _, _ = a.build(request, "x"), a.change("newer"), a.read(reader=reader)
    wait(a.db.workers.findWorkerId, "w"), wait(a.db.builds.finishBuild, buildid, FAILURE)
    wait(a.db.buildsets.completeBuildset, 1, FAILURE)
    ended = a.read(reader=reader)
    assert (ended, ended["build/1"]["worker"]) == (a.read(), "w")
    assert ended["builder/x"] == {"id": 1, "number": 1}
    wait(a.db.changes.pruneChanges, 1)
    assert a.read(debts, reader=reader) == {**ended, "owed/s": [1]}
    assert a.sql("select name from sqlite_master where type = 'trigger'") == []


def test_checkpoint_leaves_out_deleted_rows_old_parents_and_foreign_state(a, b):
    old = a.build(*a.buildset("x"), "x", SUCCESS)
    a.build(*a.buildset("x", parent_buildid=old), "x", SUCCESS)
    a.sql("update buildsets set complete = 1")
    a.state(last_build=1)
    assert a.read()["state/site.Scheduler/s"] == {"last_build": "1"}
    a.state(upstream_bsids=[9], lastTrigger=[[], {}, 9, None])
    wait(a.db.schedulers.classifyChanges, wait(a.db.schedulers.findSchedulerId, "s"), {9: True})
    wait(a.db.state.getObjectId, "s", "site.Poller")
    kept = {"builder/x", "build/2", "set/2", "requests/2", "state/site.Scheduler/s"}
    assert {key for key in a.read() if "/" in key} == kept
    b.adopt(a.read())
    assert b.sql("select parent_buildid from buildsets") == [(None,)]


def test_returning_master_keeps_its_build_but_not_a_result_that_the_checkpoint_lacks(a):
    buildid, checkpoint = a.build(*a.buildset("x"), "x"), a.read()
    wait(a.db.builds.finishBuild, buildid, SUCCESS)
    a.run(adopting.adopt, checkpoint, 2, "a")
    assert a.sql("select results, masterid from builds") == [(RETRY, 1)]
