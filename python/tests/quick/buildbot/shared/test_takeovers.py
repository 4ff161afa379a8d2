"""An heir takes a silent master's services at once, and its builds after the grace."""

# guarantee: silent-masters-are-replaced, database-identity

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.process.results import CANCELLED, RETRY

from holdfast.buildbot import adapter
from holdfast.buildbot.shared.database.members import EXIT_RESTART
from holdfast.buildbot.shared.failover.cleanup import retry_running_builds
from holdfast.buildbot.shared.failover.takeover import EXPIRY_S, TAKEN_OVER

from .services import Scheduler, sources
from .stand_ins import Supervisor

LEASE_S, GRACE_S = 10, 120
HOME = Supervisor.home


def begin_build(site, master):
    updates = master.data.updates
    _, requests = site.result(updates.addBuildset(False, sourcestamps=sources("a"), builderids=[1]))
    site.result(updates.claimBuildRequests([requests[1]]))
    site.result(updates.addBuild(1, requests[1], site.result(updates.findWorkerId("w"))))


def results(site):
    return site.sql("SELECT results FROM builds")


def freeze(site, master):
    """The others see its last beat, and then none."""
    site.wait(1)
    site.running.remove(master)
    site.wait(1)


def listen(master, filter_):
    heard = []
    master.mq.startConsuming(lambda _, message: heard.append(message), filter_)
    return heard


def test_services_move_after_the_lease_and_builds_after_the_grace(site):
    dead, heir = site.start(Scheduler()), site.start(Scheduler())
    begin_build(site, dead)
    told = listen(heir, TAKEN_OVER)
    freeze(site, dead)
    assert (site.owners(), site.cluster.asked) == ([dead.masterid], [])
    site.wait(LEASE_S, 2, GRACE_S - 3)
    assert (site.owners(), results(site), site.said("is silent")) == ([heir.masterid], [None], 1)
    assert heir.status["takeover"]["what"] == "claims"
    site.wait(1)
    assert (results(site), site.sql("SELECT * FROM buildrequest_claims")) == ([RETRY], [])
    assert (site.sql("SELECT active FROM masters"), len(told)) == ([0, 1], 1)


def test_master_that_beats_again_at_the_last_moment_keeps_its_services(site):
    slow, _ = site.start(Scheduler()), site.start()
    freeze(site, slow)
    site.tick(LEASE_S)
    slow.reactor.beat(0)
    site.settle()
    assert (site.owners(), site.said("is back")) == ([slow.masterid], 1)
    site.wait(1, LEASE_S)
    assert site.owners() == []


def test_only_one_of_two_heirs_takes_the_builds(site):
    dead, heir, _ = site.start(), site.start(), site.start()
    freeze(site, dead)
    site.wait(LEASE_S, 2)
    assert heir.status["takeover"] is None
    site.wait(GRACE_S)
    assert site.said("taking over the builds") == site.said("took over") == 1


def test_slow_take_over_is_not_begun_again(site):
    dead, _ = site.start(), site.start()
    freeze(site, dead)
    site.tick(LEASE_S)
    site.wait(1)
    assert site.said("is silent") == 1


def test_heir_leaves_the_new_work_of_a_restarted_master_alone(site):
    dead, heir = site.start(build_grace=0), site.start()
    freeze(site, dead)
    site.tick(LEASE_S)
    site.until(lambda: site.said("taking over the builds"))
    site.running.remove(heir)
    begin_build(site, site.start(Scheduler(), name=dead.name))
    site.running.append(heir)
    site.settle()
    assert (site.owners(), results(site), site.said("is back")) == ([dead.masterid], [None], 1)


def test_master_that_came_back_without_the_plug_in_keeps_its_builds(site):
    old, _ = site.start(build_grace=0), site.start()
    freeze(site, old)
    begin_build(site, stock := site.start(name=old.name, is_stock=True))
    site.running.remove(stock)
    site.wait(1, LEASE_S)
    assert (results(site), "1" in site.state("members")) == ([None], False)


def test_heir_in_a_copy_of_the_database_does_not_stop_the_original(site):
    site.running.remove(site.start(build_grace=0))
    told = listen(site.start(), TAKEN_OVER)
    site.wait(LEASE_S)
    assert (site.said("took over"), told) == (1, [])


def test_master_exits_only_if_a_member_has_taken_over_its_own_epoch(site):
    master, _ = site.start(), site.start()
    site.wait()
    mine, heir = (site.state("members")[id_]["epoch"] for id_ in "12")
    for epoch, by, code in [
        (mine, "stranger", None),
        (mine, None, None),
        ("earlier", heir, None),
        (mine, heir, EXIT_RESTART),
    ]:
        master.mq.impl.deliver(TAKEN_OVER, {"epoch": epoch, "heir": by})
        assert master.exit_code == code
    site.take_errors()


def test_only_a_master_without_the_plug_in_expires(site):
    master, _ = site.start(), site.start()
    now, stopped = site.clock.seconds(), listen(master, ("masters", None, "stopped"))
    site.sql("UPDATE masters SET last_active = 1")
    for id_, is_active, age_s in [(3, 1, EXPIRY_S), (4, 1, EXPIRY_S + 1), (5, 0, EXPIRY_S + 1)]:
        site.sql("INSERT INTO masters VALUES (?, ?, ?, ?, ?)", *[id_] * 3, is_active, now - age_s)
        # A starting master claims its schedulers before it is active.
        site.sql("INSERT INTO scheduler_masters VALUES (?, ?)", id_, id_)
    site.result(master.data.updates.expireMasters())
    site.result(master.data.updates.masterStopped(name="4", masterid=4))
    assert ([one["masterid"] for one in stopped], site.owners()) == ([4], [3, 5])


@pytest.mark.parametrize("asked", [RETRY, CANCELLED])
def test_stopping_master_retries_its_builds_unless_a_user_cancels_them(site, asked):
    master = site.start()
    begin_build(site, master)
    request, ends = SimpleNamespace(bsid=1), []
    adapter.distributor.set_awaited(request, True)
    build = SimpleNamespace(buildid=1, requests=[request], stopped=False, finished=False)
    build.stopBuild = lambda *_: build.buildFinished([], CANCELLED)
    build.buildFinished = lambda *end: ends.append(end)
    master.botmaster.builders["b"] = SimpleNamespace(building=[build])
    site.result(retry_running_builds(master))
    build.stopBuild("stop", asked)
    assert ends == [(["retry", "master shutdown"] if asked == RETRY else [], asked)]
    assert not adapter.distributor.is_awaited(request)


@pytest.mark.parametrize(
    ("name", "is_active", "result"),
    [(HOME, True, RETRY), (HOME, False, None), (f"{HOME}#2", True, RETRY), ("b:/ci", True, None)],
)
def test_twin_cleans_up_after_the_stock_master_of_its_directory(site, name, is_active, result):
    begin_build(site, stock := site.start(name=name, is_stock=True))
    site.running.remove(stock)
    site.sql("UPDATE masters SET active = ?", is_active)
    starting = Scheduler({"activate": (pause := site.pause())})
    site.start(starting, name=f"{HOME}#1", supervisor=Supervisor())
    site.wait()
    assert results(site) == [None]
    pause.end()
    site.wait()
    assert results(site) == [result]
    assert not site.statements("masters.name", during=site.wait)


def test_twin_forgets_a_twin_that_has_left_but_no_other_master(site):
    site.start(name="b:/ci").stop()
    twin = site.start(name=HOME, supervisor=Supervisor("twin"))
    begin_build(site, twin)
    site.start(name=f"{HOME}#1", supervisor=Supervisor())
    site.wait()
    assert (list(site.state("wants")), results(site)) == (["1", "2", "3"], [None])
    twin.stop()
    site.wait()
    assert list(site.state("wants")) == ["1", "3"]


def test_twin_that_starts_while_it_is_being_forgotten_keeps_its_changes(site):
    site.start(Scheduler(), name=HOME, supervisor=Supervisor("old")).stop()
    master = site.start(name=f"{HOME}#1", supervisor=Supervisor())
    site.tick(1)
    while not site.statements("masters.name", during=master.db.pool.run_a_call):
        assert master.db.pool.calls
    site.running.remove(master)
    site.start(Scheduler(), name=HOME, supervisor=Supervisor("new"))
    site.running.append(master)
    site.settle()
    assert list(site.state("ledgers")) == ["1"]
