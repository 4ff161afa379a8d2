"""Cases in which a simpler design lost work, or built an old commit after a newer one."""

# guarantee: work-survives-its-master

from __future__ import annotations

import contextlib
import re
import resource
import secrets
import shlex
import shutil
import signal
import sqlite3
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from buildbot.process.results import FAILURE, SUCCESS

from holdfast.buildbot import Holdfast
from tests.support.buildbot.cut import CUT
from tests.support.cluster import NO_ELECTIONS, run_cluster, run_holdfast

from .. import haproxy
from .rig import SHIPPED, Rig

DUTIES = "master.service_manager.namedServices['Holdfast'].layout._duties"
NO_TRY = "del c['schedulers'][-1]"
"""Stock Buildbot 4.3.0 fails to reconfigure an active ``Try_Userpass``."""
LOCAL = """
from buildbot.worker.local import LocalWorker
c['workers'].append(LocalWorker('local'))
next(one for one in c['builders'] if one.name == 'job').workernames = ['local']
"""
LATENT = """
from buildbot.worker.latent import AbstractLatentWorker

class Slow(AbstractLatentWorker):
    def start_instance(self, build):
        with open(f'{basedir}/../steps', 'a') as file:
            file.write(f'instance start - {Path(basedir).name} 0 0\\n')
        return True

    def stop_instance(self, fast=False):
        with open(f'{basedir}/../steps', 'a') as file:
            file.write(f'instance stop - {Path(basedir).name} 0 0\\n')

c['workers'].append(Slow('latent', 'secret'))
next(one for one in c['builders'] if one.name == 'job').workernames = ['latent']
"""
CANCEL_WHILE_STORED = """
    def add_build(**row):
        del master.db.builds.addBuild
        master.botmaster.maybe_cancel_in_progress_buildrequest(row['buildrequestid'], 'why')
        return master.db.builds.addBuild(**row)
    master.db.builds.addBuild = add_build
"""
UNAWARE = """
from holdfast.buildbot.separate.checkpoints import journal
from holdfast.errors import StaleFence

async def prove(self, fence):
    raise StaleFence('STALE_FENCE', 'the lease has ended unnoticed')

journal.Journal.prove = prove
ShellCommand.addTestResultSets = lambda step: None
"""
HUNG = """
from buildbot.changes.base import ReconfigurablePollingChangeSource
from holdfast.buildbot.separate.checkpoints import duties

class Hung(ReconfigurablePollingChangeSource):
    def poll(self):
        print('a poll begins')
        return defer.Deferred()

duties.END_S = 3
c['change_source'].append(Hung(name='hung', pollInterval=1))
c['schedulers'] = [one for one in c['schedulers'] if one.name != 'later']
c['schedulers'].append(timed.NightlyTriggerable('later', ['job'], month=2, dayOfMonth=29, hour=0))
"""
BOT = """
from buildbot.schedulers.canceller import OldBuildCanceller
from buildbot.util.ssfilter import SourceStampFilter
from holdfast.buildbot import HoldfastLock
c['services'].append(OldBuildCanceller('bot', [(['job'], SourceStampFilter())]))
next(one for one in c['builders'] if one.name == 'merge').locks = [
    HoldfastLock('lock').access('exclusive')
]
"""
WITHOUT_TESTER = """
c['workers'].append(Worker('away', 'secret'))
next(one for one in c['builders'] if one.name == 'test').workernames = ['away']
"""
LINTED = """select count(*) from buildrequests r join builders b on b.id = builderid
    where name = 'lint' and complete"""
EIGHT_DAYS_PASS = f"""
    import sqlalchemy as sa
    times = dict(buildsets='submitted_at', buildrequests='complete_at', builds='complete_at')
    for table, column in times.items():
        statement = sa.text(f'update {{table}} set {{column}} = {{column}} - 8 * 86400')
        await master.db.pool.do_with_transaction(lambda conn: conn.execute(statement).close())
    await {DUTIES}.role.tenure.checkpoint()
"""


@pytest.fixture
def new_rig(site, tmp_path):
    with contextlib.ExitStack() as stack:

        def make(more="", cluster=None, **settings):
            cluster = cluster or stack.enter_context(run_cluster(1))
            rig = stack.enter_context(Rig(site, tmp_path, cluster, **settings))
            stack.callback(lambda: rig.check_logs())
            return (rig, *(one.set(more) for one in rig.hosts))

        yield make


def follow_advice(sentence):
    subprocess.run(shlex.split(sentence[sentence.index("touch ") :].partition(";")[0]), check=True)


def restore(cluster, backup):
    cluster.kill()
    shutil.rmtree(cluster.data_dir(0))
    run_holdfast(cluster.environment, "restore", backup, "--data-dir", cluster.data_dir(0))
    cluster.up()


def poll(rig, host):
    [commit] = rig.repository.commit()
    assert host.post("/change_hook/poller", None)[0] == 200
    rig.wait_ended("job", commit)
    rig.wait_idle(host)
    return commit


def test_push_waits_for_no_scheduler_and_survives_one_that_hangs(secured, new_rig, tmp_path):
    rig, a, b = new_rig(cluster=secured, credential=str(tmp_path / "ci.credential"))
    shutil.copy(secured.add_client("ci", "--namespace", rig.namespace), tmp_path)
    rig.start()
    (a.path / "hang").touch()
    commits = [f"c{nth}" for nth in range(5)]
    assert a.push("hanging", *commits) == 200
    [(builderid,)] = a.sql("select id from builders where name = 'tick'")
    a.kill()
    rig.wait_ended("job", commits[-1])
    assert rig.built("job") == commits

    # The button of a page that was open before the fail-over.
    assert b.control("forceschedulers/force", "force", revision="r", builderid=builderid)[0] == 200
    rig.wait_ended("tick", "r")

    # Buildbot never ends a build whose request is cancelled while the build is being stored.
    b.ask(CANCEL_WHILE_STORED)
    assert b.push("job", "cancelled", "next") == 200
    rig.wait_ended("job", "next")
    assert rig.built("job", "cancelled") == []

    for settings in ({"standby": False}, {"is_stock": True}, {"lease": 20}):
        b.set(**settings).forget_log()
        b.signal(signal.SIGHUP)
        b.wait_log("restart the master")
        b.wait_log("aborted without making any changes")
    b.set(NO_TRY, preferred="b").signal(signal.SIGHUP)
    b.wait_log("configuration update complete")
    b.stop()
    assert "Traceback" not in b.log()


@pytest.mark.full
def test_hook_in_a_blocked_masters_socket_goes_before_the_inbox(new_rig):
    rig, a, b = new_rig(lease=3)
    rig.start()
    a.ask("import time; master.reactor.callLater(0, time.sleep, 12)")
    with ThreadPoolExecutor() as threads:
        older = threads.submit(a.push, "job", "old")
        rig.wait(lambda: not rig.proxy.is_up("requests", a), "the proxy avoids it")
        assert b.push("job", "new") == 200
        assert older.result() == 200
    rig.wait(lambda: len(rig.built("job")) == 2, "both are built")
    assert [one[1:3] for one in rig.steps("end", "job")] == [("old", "a"), ("new", "a")]


@pytest.mark.full
def test_step_needs_a_fenced_write_whatever_its_class(new_rig):
    rig, a, _ = new_rig(UNAWARE)
    a.start().wait_running().wait_log("has lost its claim")
    assert rig.steps("begin") == []


@pytest.mark.full
def test_change_that_hangs_a_scheduler_twice_is_skipped(new_rig):
    rig, a, _ = new_rig(
        "import holdfast.buildbot.separate.checkpoints.schedulers as s; s.HUNG_S = 2"
    )
    (a.path / "hang").touch()
    assert a.run_as("active").push("hanging", "poison", "later") == 200
    for is_last in (False, True):
        rig.wait(lambda: a.ask(f"return {DUTIES}._schedulers.warnings()"), "a warning")
        a.ask(f"await {DUTIES}.role.tenure.checkpoint()")
        a.kill()
        if is_last:
            (a.path / "hang").unlink()
        a.start().wait_running()
    rig.wait_ended("job", "later")
    assert rig.built("job") == ["later"]


@pytest.mark.full
def test_large_hooks_are_refused_before_they_fill_the_quota(site, tmp_path):
    small = {**NO_ELECTIONS, "HOLDFAST_QUOTA_BYTES": "16MiB"}
    with run_cluster(1, small) as cluster, Rig(site, tmp_path, cluster) as rig:
        a, b = rig.start().hosts
        rig.hold("job")
        text = secrets.token_urlsafe(1_500_000)
        answers = {str(n): rig.hosts[n % 2].push("job", str(n), comments=text) for n in range(10)}
        assert set(answers.values()) == {200, 503}
        a.kill()
        b.wait_role("active"), rig.release(), rig.wait_idle(b)
        assert sorted(set(rig.built("job"))) == [one for one in answers if answers[one] == 200]
        for nth in range(10):
            assert b.push("job", f"again-{nth}", comments=text) == 200
            rig.wait_idle(b)


@pytest.mark.parametrize(
    ("database", "proxy"), [("separate", SHIPPED), ("shared", haproxy.SHIPPED)], ids=["own", "one"]
)
def test_blocking_step_has_half_an_hour_and_the_proxy_waits_longer(database, proxy):
    assert Holdfast(standby=True, database=database).settings().watchdog == 1800
    assert re.findall(r"server .* tcp-ut (\d+)s", proxy) == ["1805"] * 2


@pytest.mark.full
def test_report_has_the_failure_of_a_buildset_that_was_idle_for_a_week(new_rig):
    rig, a, _ = new_rig()
    a.set(WITHOUT_TESTER), rig.start()
    # A builder's last result moves in any case.
    assert a.push("release", "red") == a.push("release", "green") == 200
    rig.wait(lambda: a.sql(LINTED) == [(2,)], "both are linted")
    assert a.ask(EIGHT_DAYS_PASS) is None
    a.kill()
    [results] = rig.wait(lambda: rig.reports("red"), "the report")
    assert results == [["lint", FAILURE], ["test", SUCCESS]]


@pytest.mark.full
def test_build_that_silences_each_master_ends_at_its_third_attempt(new_rig):
    rig, a, b = new_rig(lease=4)
    rig.start().hold("job")
    assert a.push("job", "r") == 200
    for nth, (active, other) in enumerate([(a, b), (b, a), (a, b)]):
        rig.wait(lambda: rig.steps("begin", "job")[nth:], "an attempt")  # noqa: B023
        other.wait_role("standby"), active.signal(signal.SIGSTOP)
        other.wait_role("active") if nth < 2 else other.wait_held("leaves the role to a")
        active.signal(signal.SIGCONT)
    rig.release(), rig.wait_idle(a)
    assert [one.master for one in rig.steps("begin", "job")] == ["a", "b", "a"]


@pytest.mark.full
def test_hung_poll_moves_nothing_and_a_replaced_master_that_hangs_exits(new_rig):
    rig, a, b = new_rig(HUNG, poll_limit=5)
    rig.start()
    (a.path / "hang").touch()
    assert (a.push("hanging", "owed"), a.push("parent", "triggered")) == (200, 200)
    rig.wait_ended("parent", "triggered")
    rig.wait(lambda: a.log().count("a poll begins") > 1, "the poll is cancelled and repeated")
    assert "no longer active" not in a.log()
    move = ["changesource", "move", "holdfast:active", "b", "--wait=0"]
    rig.cluster.run(*move, "--namespace", rig.namespace)
    a.wait_stopped()
    assert a.process.returncode == 75
    b.wait_role("active").ask("master.scheduler_manager.namedServices['later']._actuate()")
    rig.wait_ended("job", "owed"), rig.wait_ended("job", "triggered")


@pytest.mark.full
def test_restored_cluster_replays_nothing(new_rig, tmp_path):
    rig, a, b = new_rig(lease=4)
    rig.start().hold("job")
    assert a.push("job", "old") == 200
    rig.cluster.run("backup", str(tmp_path / "backup"))
    rig.release()
    built = ["old", poll(rig, a)]
    rig.wait_idle(a)

    restore(rig.cluster, tmp_path / "backup")
    a.wait_log("the site goes on from this master's database")
    built.append(poll(rig, a))
    b.stop(), a.stop()

    restore(rig.cluster, tmp_path / "backup")
    b.start().wait_held("the cluster was restored")
    assert b.push("job", "refused") == 503
    follow_advice(a.start().wait_held("the cluster was restored"))
    a.wait_role("active"), b.wait_role("standby")
    built.append(poll(rig, a))

    a.forget_log(), b.forget_log()
    rig.cluster.replace()
    a.wait_log("this master is the active one")
    built.append(poll(rig, a))
    a.stop()
    b.wait_log("this master is the active one")
    built.append(poll(rig, b))
    assert rig.built("job") == built


@pytest.mark.full
def test_restart_during_an_outage_keeps_hooks_and_cancellations(new_rig):
    rig, a, _ = new_rig(BOT, lease=4, build_grace=40)
    a.run_as("active")
    rig.wait_ended("tick", "None")
    rig.hold("merge")
    assert a.push("merge", "running") == 200
    rig.wait_begun("merge", "running")
    assert a.push("merge", "cancelled") == 200
    rig.wait(lambda: a.unfinished() == 2, "it is queued")
    [(request,)] = a.sql("select max(id) from buildrequests")
    rig.cluster.kill()
    rig.wait(lambda: a.ask("return 'bot' in master.service_manager.namedServices") is False, "bot")
    assert a.control(f"buildrequests/{request}", "cancel")[0] == 200
    assert a.push("job", "kept") == 503
    a.stop()
    a.start().wait_running()
    rig.release()
    rig.cluster.up()
    rig.wait_ended("job", "kept")
    rig.wait_idle(a)
    assert (rig.built("job"), set(rig.built("merge"))) == (["kept"], {"running"})


@pytest.mark.full
def test_heir_waits_for_commands_that_a_login_cannot_end(new_rig):
    rig, a, b = new_rig(LOCAL, lease=4)
    rig.start().hold("job", "upload")
    for name in ("job", "upload"):
        assert a.push(name, "old", "new") == 200
        rig.wait_begun(name, "old")
    (a.path / CUT).touch()
    b.wait_held("may still run on 'local'"), b.wait_held("may still run on 'the master'")
    assert b.push("merge", "other") == 200
    rig.wait_ended("merge", "other")
    assert {one.name for one in rig.steps("begin") if one.master == "b"} == {"merge"}
    (a.path / CUT).unlink()
    b.wait_log("of a: it has ended")
    rig.release()
    rig.wait_idle(b)
    assert [rig.built(name)[-2:] for name in ("job", "upload")] == [["old", "new"]] * 2


@pytest.mark.full
def test_latent_instance_holds_no_restart_and_an_heir_removes_it(new_rig):
    rig, a, b = new_rig(LATENT, build_grace=3600)
    assert a.run_as("active").push("job", "r") == 200
    rig.wait(lambda: rig.steps("instance", "start"), "an instance")
    a.kill(), a.start()
    rig.wait(lambda: rig.steps("instance", "start")[1:], "a second instance")
    b.run_as("standby"), a.kill()
    rig.wait(lambda: rig.steps("instance", "start")[2:], "a third instance")
    assert [one.name for one in rig.steps("instance") if one.master == "b"] == ["stop", "start"]


@pytest.mark.full
def test_canceller_knows_adopted_requests_and_the_first_master_gets_the_role_back(new_rig):
    rig, a, b = new_rig(BOT, preferred=None)
    rig.start().hold("job")
    assert a.push("job", "old") == 200
    rig.wait_begun("job", "old")
    a.stop(), a.start()
    assert b.wait_role("active").push("job", "new") == 200
    rig.wait_begun("job", "new")
    rig.wait(lambda: b.ask(f"return {DUTIES}._board.get('wish')"), "a asks for the role")
    rig.release()
    a.wait_role("active"), b.wait_role("standby")
    assert b.push("job", "home") == 200
    rig.wait_ended("job", "home")
    assert [one[1:3] for one in rig.steps("end", "job")] == [("new", "b"), ("home", "a")]
    rig.check()


@pytest.mark.full
def test_master_that_cannot_write_leaves_the_role(new_rig):
    rig, a, b = new_rig()
    rig.check_logs = list
    rig.start().hold("job")
    assert a.push("job", "accepted") == 200
    rig.wait_begun("job", "accepted")
    resource.prlimit(a.process.pid, resource.RLIMIT_FSIZE, (0, resource.RLIM_INFINITY))
    b.wait_role("active")
    rig.release()
    rig.wait_idle(b)
    assert rig.steps("end", "job")[-1][1:3] == ("accepted", "b")


@pytest.mark.full
def test_from_stock_and_back_without_the_cluster(new_rig):
    rig, a, b = new_rig()
    rig.hold("job")
    assert a.set(is_stock=True).start().wait_running().push("job", "first", "second") == 200
    rig.wait_begun("job", "first")
    assert a.push("job", "stuck") == 200
    rig.wait(lambda: a.sql("select 1 from buildrequests where id = 4"), "its request")
    a.kill()
    with contextlib.closing(sqlite3.connect(a.path / "state.sqlite")) as db, db:
        db.execute("insert into masters values (9, 'former:/srv', 'hash', 0, 1)")
        db.execute("insert into buildrequest_claims values (4, 9, 1)")
        db.execute("update buildsets set submitted_at = id * 1000000 where id < 3")
    a.set().run_as("active")
    with (
        sqlite3.connect(a.path / "state.sqlite") as db,
        sqlite3.connect(b.path / "state.sqlite") as copy,
    ):
        db.backup(copy)
    db.close(), copy.close()
    b.run_as("standby")
    b.stop(), a.stop()

    # It runs as stock by mistake, without turning the standby off.
    rig.release()
    a.set(is_stock=True).start()
    rig.wait(lambda: not a.unfinished(), "stock builds the rest")
    a.stop()
    advice = a.set().start().wait_held("has run without standby=True")
    b.start().wait_held("has run without standby=True")
    follow_advice(advice)
    a.wait_role("active"), b.wait_role("standby")
    rig.hold("job")
    assert a.push("job", "third") == 200
    b.stop(), a.stop()

    rig.cluster.kill()
    a.set(standby=False).start().wait_log("cannot learn whether it was the last active master")
    assert a.unfinished() == 1
    rig.release()
    follow_advice(a.log().rpartition("If it was")[2])
    rig.wait_ended("job", "third")
    a.set(NO_TRY, is_stock=True).signal(signal.SIGHUP)
    a.wait_log("configuration update complete")
    last = poll(rig, a)
    assert rig.built("job") == ["first", "second", "third", last]
    a.stop()


@pytest.mark.full
def test_from_the_separate_layout_of_release_0_6(new_rig):
    rig, a, b = new_rig()
    del rig.settings["preferred"]
    for host in (a, b):
        assert host.set(standby=False).start_released("0.6.0").push("merge", host.name) == 200
    rig.wait(lambda: a.sql("select 1 from object_state where name = 'lastRev'"), "a poll")
    a.stop()
    a.set().run_as("active")
    status = ("status", "--namespace", rig.namespace)
    assert "run beside the active master, on b" in rig.cluster.run(*status)
    b.stop()
    [missed] = rig.repository.commit()
    b.set().start().wait_held("a standby needs an empty database")
    assert b.changes() == ["b"]
    b.stop()
    for path in b.path.glob("state.sqlite*"):
        path.rename(path.with_name(f"old-{path.name}"))
    rig.site.run("upgrade-master", str(b.path))
    b.run_as("standby")
    assert "warning" not in rig.cluster.run(*status)
    a.stop()
    last = poll(rig, b.wait_role("active"))
    assert rig.built("job") == [missed, last]
