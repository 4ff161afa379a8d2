"""Messages between a web master and two engines. Only the web master has the reporter."""

# guarantee: lost-messages-only-delay, builds-are-reported-once

from __future__ import annotations

import json
import signal
import time

import pytest

from tests.support.buildbot.masters import now
from tests.support.scale import HANG, bound, report, scale, summary

from .farm import CANCELLED, RETRY, SUCCESS


@pytest.fixture(scope="module")
def _farm(new_farm, repository):
    source = {"repository": str(repository.path), "poll_interval": 3600}
    engine = {"has_reporter": False, **source}
    with new_farm(web={"is_engine": False, **source}, a=engine, b=engine) as farm:
        farm.start(*farm.hosts[1:])
        yield farm


@pytest.fixture
def farm(_farm):
    _farm.start()
    yield _farm
    _farm.check()


def force(web, builder, revision):
    """Returns the id of the build request."""
    [builderid] = web.farm.column("SELECT id FROM builders WHERE name = :name", name=builder)
    _, requests = web.control(
        "forceschedulers/force", "force", builderid=builderid, revision=revision
    )
    return requests[str(builderid)]


def test_hook_starts_a_chain_whose_log_is_live(farm):
    web = farm.hosts[0]
    with web.request("sse/listen/logs/*/append") as events, farm.holding("child"):
        assert events.readline() == b"event: handshake\n"
        web.hook("chained", "chain")
        accepted = now()
        farm.wait(lambda: farm.builds("chained"), "it is built", bound(1))
        report("shared database: from a hook to its build", summary([now() - accepted]))
        farm.running("chained", "child")
        line = next(line for line in events if line.startswith(b"data: {"))
        assert json.loads(line[6:])["message"]["num_lines"] > 0
    farm.wait(lambda: farm.results("chained") == [SUCCESS] * 3, "the chain is built")
    assert [build[1] for build in farm.builds("chained")] == ["parent", "child", "quick"]
    farm.settle()
    # As in Buildbot's local messages.
    assert {line[5] for line in farm.lines("told") if line[4] == SUCCESS} == {"datetime"}


def test_force_stop_cancel_and_pause_reach_the_engines(farm):
    web = farm.hosts[0]
    with farm.holding("child"):
        force(web, "parent", "stopped")
        farm.running("stopped", "child")
        web.control(f"builds/{farm.builds('stopped')[0][0]}", "stop", reason="a test")
        farm.wait(lambda: farm.results("stopped") == [CANCELLED] * 2, "both builds stop")

    paused = "SELECT name FROM workers WHERE paused = 1"
    for name in "ab":
        web.control(f"workers/worker-{name}", "pause")
    farm.wait(lambda: len(farm.sql(paused)) == 2, "the workers pause")
    cancelled = force(web, "main", "cancelled")
    force(web, "main", "waiting")
    web.control(f"buildrequests/{cancelled}", "cancel", reason="a test")
    result = "SELECT results FROM buildrequests WHERE id = :id"
    farm.wait(lambda: farm.column(result, id=cancelled) == [CANCELLED], "it is cancelled")
    assert farm.builds("waiting") == []
    for name in "ab":
        web.control(f"workers/worker-{name}", "unpause")
    farm.wait(lambda: farm.results("waiting") == [SUCCESS], "the other one is built")
    assert farm.builds("cancelled") == []


def test_graceful_shutdown_of_a_worker_waits_for_its_build(farm):
    web = farm.hosts[0]
    with farm.holding("main"):
        web.hook("graceful")
        _, engine = farm.running("graceful")
        web.control(f"workers/worker-{engine.name}", "stop")
        farm.wait(lambda: farm.sql("SELECT id FROM workers WHERE graceful = 1"), "it is told")
        assert engine.worker.poll() is None
    engine.worker.wait(HANG)
    farm.wait(lambda: farm.results("graceful") == [SUCCESS], "the build has ended well")


def test_poller_hook_reaches_the_owner(farm, repository):
    web = farm.hosts[0]
    farm.wait(lambda: any(host.stamps("end") for host in farm.hosts), "the first poll")
    [revision] = repository.commit()
    web.request("change_hook/poller?poller=git", b"").close()
    farm.wait(lambda: farm.results(revision) == [SUCCESS], "the commit is built")
    assert web.stamps() == []


def test_message_above_the_limit_of_a_value_arrives(farm):
    web, engine, _ = farm.hosts
    web.ask("""
    master.got = []
    await master.mq.startConsuming(lambda _, got: master.got.append(got), ("large",))
    """)
    engine.ask("master.mq.produce(('large',), ['ü\"' * 50] * 10_000)")
    farm.wait(lambda: web.ask("return master.got == [['ü\"' * 50] * 10_000]"), "it arrives")


# Buildbot would cancel it, and the parent would fail.
@pytest.mark.full
def test_triggered_build_of_a_stopping_engine_runs_again(farm):
    web, first, second = farm.hosts
    paused = "SELECT name FROM workers WHERE paused = 1"
    with farm.holding("child"):
        first.ask("master.botmaster.builders['child'].canStartBuild = lambda *_: False")
        web.control("workers/worker-b", "pause")
        farm.wait(lambda: farm.sql(paused), "the worker pauses")
        force(web, "parent", "moved")
        farm.wait(lambda: farm.builds("moved"), "the parent runs")
        web.control("workers/worker-b", "unpause")
        assert farm.running("moved", "child")[1] is second
        first.ask("del master.botmaster.builders['child'].canStartBuild")
        second.stop()
    farm.wait(lambda: farm.results("moved") == [SUCCESS, RETRY, SUCCESS], "the parent goes on")


@pytest.mark.full
def test_what_is_accepted_without_engines_is_built_afterwards(farm):
    web, *engines = farm.hosts
    for engine in engines:
        engine.kill() if engine.name == "a" else engine.signal(signal.SIGTERM)
    engines[1].wait_stopped()
    revisions = [f"meanwhile-{nth}" for nth in range(scale(15, 3))]
    for revision in revisions:
        web.hook(revision, "quick")
        time.sleep(scale(2, 0))
    force(web, "main", "forced meanwhile")
    farm.start()
    farm.wait(lambda: farm.scheduled("quick") == revisions, "they are scheduled, oldest first")
    farm.settle()
    assert {tuple(farm.results(one)) for one in (*revisions, "forced meanwhile")} == {(SUCCESS,)}


def test_reports_wait_for_the_web_master(farm):
    web = farm.hosts[0]
    with farm.holding("main"):
        web.hook("unreported")
        farm.running("unreported")
        web.stop()
    farm.wait(lambda: farm.results("unreported") == [SUCCESS], "it is built")
    assert farm.waiting_reports()
    farm.start()


@pytest.mark.timeout(30 * HANG)
def test_lost_and_doubled_messages_change_nothing(farm):
    for host in farm.hosts:
        host.ask("from tests.system.buildbot.shared.parts import make_lossy; make_lossy(master)")
    revisions = [f"lossy-{nth}" for nth in range(scale(200, 8))]
    for revision in revisions:
        farm.hosts[0].hook(revision, "chain")

    def is_done():
        time.sleep(0.5)
        return set(revisions) <= set(farm.scheduled("after"))

    farm.wait(is_done, "all chains are built", scale(20, 1) * HANG)
    farm.settle()
    assert {tuple(farm.results(one)) for one in revisions} == {(SUCCESS,) * 3}
    started = [line[1:4] for line in farm.lines("told") if line[3] == "new"]
    assert len(started) == len({tuple(one) for one in started})
