"""Each change reaches each scheduler once. One master, which the tests kill and start again."""

# guarantee: changes-are-scheduled-once

from __future__ import annotations

import json
import time

import pytest
import sqlalchemy as sa

from holdfast.buildbot.shared.reports.delivery import IN_FLIGHT_MAX, PAGE
from holdfast.buildbot.shared.services.scheduler import LEAVING_S
from tests.support.scale import HANG

PERIODIC = """[schedulers.Periodic(
    name="periodic", builderNames=["quick"], periodicBuildTimer=3600, onlyIfChanged=True,
    change_filter=util.ChangeFilter(project="periodic"),
), schedulers.NightlyTriggerable(name="nightly", builderNames=["quick"], month=2, dayOfMonth=29)]"""


@pytest.fixture(scope="module")
def _farm(new_farm, repository):
    options = {"more": PERIODIC, "repository": str(repository.path), "poll_interval": 3600}
    with new_farm(a=options) as farm:
        yield farm


@pytest.fixture
def farm(_farm):
    _farm.start()
    return _farm


@pytest.fixture
def master(farm):
    return farm.hosts[0]


def insert_change(conn, revision, project):
    """Adds a change without a message, in the caller's transaction."""
    values = {"revision": revision, "project": project}
    conn.execute(
        sa.text(
            "INSERT INTO sourcestamps (ss_hash, revision, repository, codebase, project,"
            " created_at) VALUES (:revision, :revision, 'r', '', :project, 0)"
        ),
        values,
    )
    conn.execute(
        sa.text(
            "INSERT INTO changes (author, comments, branch, revision, when_timestamp, repository,"
            " codebase, project, sourcestampid) VALUES ('', '', 'main', :revision, 0, 'r', '',"
            " :project, (SELECT id FROM sourcestamps WHERE ss_hash = :revision))"
        ),
        values,
    )


def transaction(farm):
    return sa.create_engine(farm.server.url(farm.database), poolclass=sa.NullPool).begin()


def state(farm, name, key):
    query = "SELECT value_json FROM object_state s JOIN objects o ON id = objectid "
    [text] = farm.column(query + "WHERE o.name = :name AND s.name = :key", name=name, key=key)
    return json.loads(text)


def test_change_that_commits_late_is_scheduled_even_after_a_kill(farm, master):
    with transaction(farm) as conn:
        insert_change(conn, "late", "quick")
        master.hook("early", "quick")
        farm.wait(lambda: farm.scheduled("quick") == ["early"], "the higher id is scheduled")
        master.kill()
    farm.start()
    farm.wait(lambda: farm.scheduled("quick") == ["early", "late"], "the lower id is scheduled")
    # A revision that is sent again on purpose.
    master.hook("early", "quick")
    farm.wait(lambda: farm.scheduled("quick") == ["early", "late", "early"], "it is built again")


# Buildbot's first timer deletes the lower ids of the other branch.
@pytest.mark.full
def test_stable_timers_of_two_branches_build_both(farm, master):
    master.ask("""
    add = lambda revision, branch: master.data.updates.addChange(
        revision=revision, branch=branch, project="stable", repository="r", author="me"
    )
    scheduler = master.scheduler_manager.namedServices["stable"]
    scheduler.treeStableTimer = 3600
    for revision, branch in (("x1", "x"), ("x2", "x"), ("y1", "y")):
        await add(revision, branch)
    """)
    farm.wait(lambda: len(farm.sql("SELECT * FROM scheduler_changes")) >= 3, "they are collected")
    fire = """
    timers = master.scheduler_manager.namedServices["stable"]._stable_timers
    timers["", "stable", "r", {!r}].reset(0)
    """
    master.ask(fire.format("y"))
    farm.wait(lambda: farm.scheduled("stable") == ["y1"], "one branch is built")
    master.kill()
    farm.start()
    farm.wait(lambda: farm.scheduled("stable") == ["y1", "x2"], "the other branch is built")
    assert farm.sql("SELECT * FROM scheduler_changes") == []


def test_subclass_that_dies_between_two_buildsets_adds_each_once(farm, master):
    (farm.path / "die-between-buildsets").touch()
    with transaction(farm) as conn:
        insert_change(conn, "split", "twice")
    master.process.wait(HANG)
    assert farm.scheduled("twice") == ["split"]
    farm.start()
    master.hook("poison", "twice")
    master.hook("next", "twice")
    farm.wait(lambda: len(farm.scheduled("twice")) >= 4, "it goes on")
    assert farm.scheduled("twice") == ["split", "split", "next", "next"]
    farm.wait(lambda: state(farm, "twice", "count") == 2, "it has counted each change once")
    assert "'twice' skips changes/" in master.log()


@pytest.mark.full
def test_missed_timer_fires_after_the_catch_up(farm, master):
    farm.wait(lambda: farm.scheduled("periodic") == [None], "the first build")
    master.kill()
    farm.sql("UPDATE object_state SET value_json = '1' WHERE name = 'last_build'")
    with transaction(farm) as conn:
        insert_change(conn, "missed", "periodic")
    farm.start()
    farm.wait(lambda: farm.scheduled("periodic") == [None, "missed"], "it is built at once")
    assert state(farm, "periodic", "last_build") > time.time() - 3600


def test_nightly_builds_the_trigger_of_another_master(farm, master):
    master.ask("""
    nightly = master.scheduler_manager.namedServices["nightly"]
    await nightly.trigger(False, [{"codebase": "", "revision": "triggered"}])[1]
    nightly._lastTrigger = None
    nightly.actuateAtTimer.reset(0)
    """)
    farm.wait(lambda: farm.scheduled("nightly")[-1:] == ["triggered"], "it is built")
    assert state(farm, "nightly", "lastTrigger") is None


def test_disabled_scheduler_skips_changes_as_in_buildbot(farm, master):
    [id_] = farm.column("SELECT id FROM schedulers WHERE name = 'quick'")
    before = farm.scheduled("quick")
    is_enabled = "return master.scheduler_manager.namedServices['quick'].enabled"
    master.control(f"schedulers/{id_}", "enable", enabled=False)
    farm.wait(lambda: not master.ask(is_enabled), "it is disabled")
    master.hook("ignored", "quick")
    master.hook("witness", "twice")
    farm.wait(lambda: "witness" in farm.scheduled("twice"), "the schedulers have looked")
    # Without a message.
    farm.sql("UPDATE schedulers SET enabled = 1")
    farm.wait(lambda: master.ask(is_enabled), "it is enabled")
    master.hook("wanted", "quick")
    farm.wait(lambda: farm.scheduled("quick") == [*before, "wanted"], "it schedules again")


def test_poll_that_is_killed_half_way_adds_each_commit_once(farm, master, repository):
    farm.wait(lambda: not master.is_polling() and master.stamps("end"), "the first poll")
    added = repository.commit(3)
    master.ask("""
    import os, signal
    kill = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
    await master.mq.startConsuming(kill, ("changes", None, "new"))
    master.reactor.callLater(0.1, master.change_svc.namedServices["git"].force)
    """)
    master.process.wait(HANG)
    farm.start()
    farm.wait(lambda: farm.scheduled("all") == added, "all are scheduled")
    marks = "SELECT 1 FROM object_state JOIN objects ON id = objectid WHERE objects.name = 'marks'"
    farm.wait(lambda: not farm.sql(marks), "the marks are deleted")


def test_reconfiguration_during_a_poll_skips_no_commit(farm, master, repository):
    added = repository.commit(2)
    master.ask("""
    source = master.change_svc.namedServices["git"]
    run = source._dovccmd

    def reconfigure_first(command, *args, **kwargs):
        if command != "rev-parse":
            return run(command, *args, **kwargs)
        del source._dovccmd
        return master.reconfig().addCallback(lambda _: run(command, *args, **kwargs))

    source._dovccmd = reconfigure_first
    source.force()
    """)
    farm.wait(lambda: farm.scheduled("all")[-2:] == added, "both are scheduled")


def test_report_in_flight_at_a_kill_is_sent_after_it(farm, master):
    farm.settle()
    (farm.path / "die-reporting-finished").touch()
    master.hook("reported", "quick")
    master.process.wait(HANG)
    farm.start()
    farm.settle()
    # Its request is completed from the build, not built again.
    [(buildid, _, _, result)] = farm.builds("reported")
    assert [line[1:5] for line in farm.lines("told")].count(
        ["builds", str(buildid), "finished", result]
    ) == 1


def test_backlog_of_reports_is_sent_in_order_and_a_few_at_a_time(farm, master):
    farm.settle()
    master.ask(f"""
    import json
    from twisted.internet import defer
    from holdfast.buildbot.shared.database.rows import Rows
    from holdfast.buildbot.shared.database.configured import REPORTS_CLASS
    master.sent, master.gate = [], defer.DeferredLock()
    await master.gate.acquire()

    def send(_key, message):
        master.sent.append(message)
        return master.gate.run(lambda: None)

    told = master.service_manager.namedServices["told"]
    told._event_consumers["builds", None, "new"].callback = send
    report = lambda nth: {{"master": None, "key": ["builds", "1", "new"], "message": nth}}
    rows = {{f"{{nth:04}}": json.dumps(report(nth)) for nth in range({PAGE + 1})}}
    queue = await Rows.named(master, "told", REPORTS_CLASS)
    await master.db.pool.do_with_transaction(queue.add, rows)
    """)
    farm.wait(lambda: len(master.ask("return master.sent")) >= IN_FLIGHT_MAX, "the first are sent")
    assert master.ask("master.gate.release(); return len(master.sent)") == IN_FLIGHT_MAX
    farm.settle()
    assert master.ask("return master.sent") == list(range(PAGE + 1))


# Buildbot's own signal handler is not installed yet, and calls a method that is not replaced yet.
def test_stop_during_the_start_keeps_the_ledgers(farm, master):
    master.stop()
    with transaction(farm) as conn:
        insert_change(conn, "between", "quick")
    config = master.path / "master.cfg"
    config.write_text("import os; os.kill(os.getpid(), 15)\n" + config.read_text())
    master.start().process.wait(HANG)
    with transaction(farm) as conn:
        insert_change(conn, "after the stop", "quick")
    master.write_config()
    farm.start()
    wanted = ["between", "after the stop"]
    farm.wait(lambda: farm.scheduled("quick")[-2:] == wanted, "both are scheduled")


# Stock Buildbot may run next, and would not look for them.
@pytest.mark.full
def test_last_master_schedules_a_long_backlog_before_it_stops(farm, master):
    master.ask(f"""
    from twisted.internet import task
    scheduler = master.scheduler_manager.namedServices["quick"]
    handle = scheduler.gotChange
    scheduler.gotChange = lambda *args: task.deferLater(
        master.reactor, {LEAVING_S * 0.3}, handle, *args
    )
    """)
    backlog = [f"backlog-{nth}" for nth in range(5)]
    with transaction(farm) as conn:
        for revision in backlog:
            insert_change(conn, revision, "quick")
    master.stop()
    assert farm.scheduled("quick")[-5:] == backlog


# Python runs a signal handler in the context of the code that it interrupts.
def test_stop_that_interrupts_a_poll_is_not_fenced_by_its_claim(farm, master):
    master.ask("""
    import os
    source = master.change_svc.namedServices["git"]
    check = source._checkGitFeatures
    source._checkGitFeatures = lambda: os.kill(os.getpid(), 15) or check()
    source.force()
    """)
    master.wait_stopped()
    assert "stopping without a clean-up" not in master.log()
    assert farm.sql("SELECT id FROM masters WHERE active = 1") == []


@pytest.mark.full
def test_dependent_skips_a_buildset_after_one_error_and_goes_on(farm, master):
    master.ask("""
    after = master.scheduler_manager.namedServices["after"]
    add = after.addBuildsetForSourceStamps

    def fail(**_):
        after.addBuildsetForSourceStamps = add
        raise OSError("only once")

    after.addBuildsetForSourceStamps = fail
    """)
    master.hook("skipped", "chain")
    farm.wait(lambda: "'after' skips buildsets/" in master.log(), "it is skipped")
    master.hook("again", "chain")
    farm.wait(lambda: farm.scheduled("after") == ["again"], "it is scheduled")


def test_new_scheduler_starts_at_the_newest_change_and_an_old_one_is_pruned(farm, master):
    ledgers = "SELECT 1 FROM object_state JOIN objects ON id = objectid "
    ledgers += "WHERE objects.name = 'ledgers'"
    before = len(farm.sql(ledgers))
    # A retired master has had the same schedulers.
    farm.sql(
        "INSERT INTO object_state SELECT objectid, '99', value_json FROM object_state "
        "JOIN objects ON id = objectid WHERE objects.name = 'wants'"
    )
    master.reconfigure(more="[schedulers.AnyBranchScheduler('new', builderNames=['quick'])]")
    master.hook("newest", "none")
    farm.wait(lambda: farm.scheduled("new"), "it schedules")
    assert farm.scheduled("new") == ["newest"]
    farm.wait(lambda: len(farm.sql(ledgers)) == before - 1, "two ledgers go, and one comes")
