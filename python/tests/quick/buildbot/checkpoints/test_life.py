"""A master starts, stands by, hands the role over, fails, and turns the standby off."""

from __future__ import annotations

import contextlib

import pytest
from buildbot.changes.changes import Change
from buildbot.process.results import RETRY, SUCCESS
from buildbot.util.service import BuildbotService
from buildbot.worker import Worker
from buildbot.worker.local import LocalWorker

from holdfast.buildbot.separate import crashed
from holdfast.buildbot.separate.checkpoints import duties, layout, role
from holdfast.buildbot.separate.checkpoints.notices import WISH, Board

from .parts import QUEUEING, builder, scheduler
from .rig import CHECKPOINT

PORT, OTHER_PORT = (f"tcp:{one}:interface=127.0.0.1" for one in (1, 2))


def listening(port):
    return {"protocols": lambda: {"pb": {"port": port}}}


class Bot(BuildbotService):
    name = "bot"


def has_bot(master):
    return any(one.name == "bot" and one.running for one in master.master.service_manager)


def test_idle_site_calls_no_node_and_reads_no_work(site):
    a, b = site.pair()
    statements = []
    for one in (a, b):
        one.link.calls.clear(), one.database.set_trace_callback(statements.append)
    site.wait(10)
    assert a.link.calls + b.link.calls == []
    assert not [one for one in statements if "buildsets" in one]


def test_only_the_active_master_has_the_port_and_the_bots(site):
    a = site.start("a", **QUEUEING, **listening(PORT), services=lambda: [Bot()])
    b = site.start("b", **{**a.config, **listening(OTHER_PORT)})
    assert (site.ports, has_bot(a), has_bot(b), b.warnings) == ({PORT}, True, False, "")
    b.cut(), a.cut()
    assert not has_bot(a)
    a.master.initLock.acquire(), a.reconnect()
    assert (a.role, has_bot(a)) == ("active", False)
    assert a.control("workers/w", "pause", reason="broken").code == 200
    assert a.checkpoint()["paused"] == {"w": "broken"}
    a.master.initLock.release(), site.wait()
    assert has_bot(a)
    b.reconnect(), site.wait(role.HEAD_START_S), a.cut(), a.reconnect()
    assert (site.ports, has_bot(a), has_bot(b), b.warnings) == ({OTHER_PORT}, False, True, "")
    assert b.master.workers.workers["w"].isPaused()


def test_master_that_cannot_open_its_port_leaves_the_role(site):
    site.ports.add(PORT)
    a, b = site.start("a", **QUEUEING, **listening(PORT)), site.start("b", **QUEUEING)
    assert (a.role, a.warnings) == ("active", f"cannot open the port {PORT}")
    site.wait(role.FAILING_S)
    assert (a.role, b.role, len(site.errors)) == (None, "active", 1)
    site.expect_errors("cannot open the port")


def test_master_with_a_worker_keeps_the_role_and_opens_its_port_later(site):
    site.ports.add(PORT)
    a = site.start(
        "a", **listening(PORT), workers=lambda: [LocalWorker("w"), Worker("far", "secret")]
    )
    site.wait(role.FAILING_S + 1)
    assert (a.role, "no longer active" in site.log) == ("active", False)
    site.ports.clear(), site.wait()
    assert (site.ports, a.warnings) == ({PORT}, "")


def test_master_that_cannot_write_leaves_the_role(site):
    a, b = site.pair(**QUEUEING)
    a.sql("pragma query_only = on")
    assert a.hook("r").code == 500
    site.wait(role.FAILING_S)
    assert (b.role, "readonly database" in a.warnings) == ("active", True)
    site.expect_errors("readonly database")


def test_running_master_fills_an_emptied_cluster_again(site):
    a = site.start("a", **QUEUEING)
    a.hook("r"), a.cut(), site.node.values.clear(), a.reconnect()
    assert (a.role, "change/1" in a.checkpoint()) == ("active", True)


def test_stop_hands_over_a_running_build_and_a_late_hook(site):
    a, b = site.pair()
    a.begin()
    with a.delaying(CHECKPOINT):
        stopped = a.stop()
        assert a.hook("late").code == 200
    assert (stopped, a.changes, a.results) == ([None], ["r"], [RETRY])
    assert (b.steps, b.status["takeover"]["from"]) == (["job r", "job late"], "a")


def test_stopping_master_starts_no_build_while_its_round_ends(site):
    a = site.start("a")
    with a.delaying(CHECKPOINT):
        a.control("schedulers/2", "enable", enabled=False), a.stop()
        a.control("schedulers/2", "enable", enabled=True), a.hook("r")
        assert a.sql("select count(*) from buildrequests") == [1]
        assert a.sql("select brid from buildrequest_claims") == []


def test_standby_leaves_the_queue_while_it_reconfigures_or_stops(site):
    _, b = site.pair(**QUEUEING)
    queue = site.node.queues[site.node.id_of(role.ROLE)]
    with reconfiguring(site, b):
        assert len(queue) == 1
    assert len(queue) == 2
    b.master.botmaster.shuttingDown = True
    site.wait()
    assert len(queue) == 1


def test_master_whose_start_has_failed_does_not_take_the_role(site):
    a = site.create("a", **QUEUEING)
    a.reactor.stop = lambda: None
    a.master.data.updates.masterActive = lambda **_: 1 / 0
    site.run(a.master.startService())
    assert a.role is None
    site.expect_errors("ZeroDivisionError")


def test_first_checkpoint_waits_for_the_requests_of_former_masters(site):
    with site.blocking(crashed, "replace"):
        a = site.start("a", **QUEUEING)
        assert a.role is None
    assert a.role == "active"


@pytest.mark.parametrize("is_shared", [False, True])
def test_master_with_a_copied_database_is_alive_and_says_why_it_waits(site, is_shared):
    a = site.start("a", **QUEUEING)
    b = site.start("b", a.database, **QUEUEING)
    a.kill()
    assert (b.role, "is marked active in this master's database" in b.warnings) == (None, True)
    b.sql(f"update masters set last_active = last_active + {is_shared} where id = 1")
    site.wait(70)
    if is_shared:
        assert (b.role, "uses the same database" in b.link.idle) == (None, True)
    else:
        assert (b.role, b.warnings, b.link.idle) == ("active", "", None)


def test_slow_start_shows_a_standby_without_a_role(site):
    a = site.create("a", **QUEUEING)
    with site.blocking(layout.threads, "deferToThread"):
        site.run(a.master.startService())
        assert (a.status["standby"], a.role) == (True, None)
    assert a.role == "active"


@contextlib.contextmanager
def building(_site, master):
    master.begin()
    yield
    master.finish("job")


@contextlib.contextmanager
def claiming(site, master):
    with site.blocking(master.master.data.updates, "claimBuildRequests"):
        master.hook("r")
        yield


@contextlib.contextmanager
def receiving(_site, master):
    with master.delaying("ListState inbox"):
        master.hook("r")
        yield


@contextlib.contextmanager
def filtering(site, master):
    with site.blocking(Change, "fromChdict"):
        master.hook("r")
        yield


@contextlib.contextmanager
def completing(site, master):
    with site.blocking(master.master.data.updates, "maybeBuildsetComplete"):
        master.hook("r"), master.control("buildrequests/1", "cancel")
        yield


@contextlib.contextmanager
def timing(site, master):
    master.reconfigure(schedulers=lambda: [scheduler(treeStableTimer=1)])
    with site.blocking(master.master.db.schedulers, "getChangeClassifications"):
        master.hook("r")
        yield


@contextlib.contextmanager
def reconfiguring(site, master):
    with site.blocking(master.master.db, "reconfigServiceWithBuildbotConfig"):
        master.reconfigure()
        yield


@pytest.mark.parametrize(
    "work", [building, claiming, receiving, filtering, completing, timing, reconfiguring]
)
def test_role_goes_to_the_preferred_master_only_after_the_work_in_hand(site, work, monkeypatch):
    monkeypatch.setattr(role, "WISH_S", 60)
    needs_worker = work in (building, claiming)
    a = site.start("a", plugin={"preferred": "b"}, **({} if needs_worker else QUEUEING))
    with work(site, a):
        tenure = a.checkpoint()["head"]["tenure"]
        site.run(
            Board(a.link, None).put(
                WISH, master="b", tenure=tenure, digest=a.status["configuration"]
            )
        )
        assert a.role == "active"
    if needs_worker:
        assert (a.role, a.results) == ("active", [SUCCESS])
    site.wait(duties.IDLE_S)
    assert (a.role, a.checkpoint()["head"]["heir"]) == ("standby", "b")


def test_first_master_gets_the_role_back_unless_no_master_is_preferred(site, monkeypatch):
    monkeypatch.setattr(role, "HOME_S", 0)
    a, b = site.pair(plugin={"preferred": False})
    a.cut(), a.reconnect(), site.wait(role.HEAD_START_S)
    assert b.role == "active"
    for one in (a, b):
        one.plugin.clear(), one.reconfigure()
    site.wait(), b.hook("r")
    assert (a.steps, b.steps) == (["job r"], [])


def test_status_shows_whether_the_configurations_differ(site, monkeypatch):
    a, b = site.pair(**QUEUEING)
    assert a.status["configuration"] == b.status["configuration"]
    b.reconfigure(builders=lambda: [builder(tags=["new"])])
    assert a.status["configuration"] != b.status["configuration"]
    monkeypatch.setattr(layout, "digests_of", lambda *_: 1 / 0)
    b.reconfigure(), site.expect_errors("ZeroDivisionError")
    assert (b.status["configuration"], b.stop()) == (None, [None])


def test_reconfiguration_cannot_change_the_settings(site):
    a = site.start("a", **QUEUEING)
    for change, why in (({"lease": 20}, "change the plug-in's"), ({"standby": False}, "turn")):
        a.plugin.update(change), a.reconfigure()
        assert f"a reconfiguration cannot {why}" in site.log
    assert (a.role, a.master.config_version) == ("active", 0)


def test_off_leaves_the_work_and_the_inbox_with_the_last_master(site):
    a, b = site.pair(**QUEUEING)
    a.hook("queued"), a.kill(), b.kill()
    a = a.restart(standby=False)
    assert a.sql("select complete from buildrequests") == [1]
    b = site.start("b", b.database, {"standby": False})
    site.wait(duties.IDLE_S)
    assert "standby" not in b.status
    b.cut()
    assert (b.hook("hook").code, b.force("forced").code) == (200, 200)
    assert (b.steps, b.stop()) == (["job queued", "job hook", "job forced"], [None])


def test_standby_loses_no_hook_while_the_site_is_turned_off(site, monkeypatch):
    monkeypatch.setattr(duties, "IDLE_S", 5)
    a, b = site.pair(**QUEUEING)
    b.master.initLock.acquire(), site.wait()
    a = a.restart(standby=False)
    a.link.gets_notices = False
    assert b.hook("in time").code == 200
    with site.blocking(a.master.db.buildsets, "addBuildset"), b.delaying("SetState inbox"):
        forced, late = a.force("r"), b.hook("late")
        b.master.initLock.release(), site.wait()
        assert "standby" not in a.status
    assert (forced.code, late.code, a.changes) == (200, 503, ["in time"])


def test_site_of_an_old_database_cancels_only_stuck_work(site):
    a = site.start("a", plugin={"standby": False}, **QUEUEING)
    a.hook("stuck", "queued")
    a.plugin["lease"] = 20
    a.reconfigure()
    assert (a.master.config_version, "standby" in a.status) == (1, False)
    a.sql("update buildrequests set complete = 1 where id = 1")
    a = a.restart()
    assert a.sql("select complete from buildsets order by id") == [1, 0]
    assert "would never have ended are cancelled: 1" in site.log
