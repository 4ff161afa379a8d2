"""``client.standby``: when the work runs and stops, and what its end means, in each flavour."""

# guarantee: work-stops-first

from __future__ import annotations

import asyncio
import logging
import math
import re
import subprocess
import sys
import threading
import urllib.request
from concurrent.futures import Future, ThreadPoolExecutor

import pytest
from twisted.internet import defer

import holdfast.twisted
from holdfast import (
    AccessDenied,
    BadRequest,
    Client,
    LeaseHeld,
    NotApplied,
    Refused,
    StaleFence,
    aio,
)
from holdfast._standby import standby as _standby
from holdfast.instance import Instance
from tests.support.claims import Source, token_of
from tests.support.cluster import wait_until
from tests.support.flavours import Asyncio, Twisted, got, in_flavours, until
from tests.support.fork import in_child
from tests.support.scale import HANG, NEVER, bound, lasting
from tests.support.threads import begin


@pytest.fixture(autouse=True)
def source(client, monkeypatch):
    monkeypatch.setattr(_standby, "_LEAVE_MAX", bound(_standby._LEAVE_MAX))
    return Source(client)


def first_then_again(first):
    """Work that is ``first`` in its first turn, and returns "again" in the next one."""
    turns = []

    async def work(turn):
        turns.append(turn)
        if len(turns) == 1:
            return await first(turn)
        assert turn.fence.token > turns[0].fence.token
        return "again"

    return work


@in_flavours()
async def test_work_that_ends_unasked_ends_the_run_and_releases(flavour, own, source):
    async def work(turn):
        assert source.token == turn.fence.token
        assert not await got(turn.wait_stopping(0.001))
        await got(turn.state.object("a", "A").set("key", 1))
        with pytest.raises(RuntimeError, match="'m' is already running"):
            await got(standby.run(pytest.fail))
        return turn

    standby = own.standby("s", "m", ttl=NEVER)
    turn = await got(standby.run(flavour.function(work)))
    assert (source.token, turn.is_stopping) == (None, True)
    with pytest.raises(StaleFence):
        await got(turn.state.object("a", "A").set("key", 2))
    with pytest.raises(ZeroDivisionError):
        await got(standby.run(lambda _: 1 / 0))
    assert source.token is None


def test_failed_work_and_a_late_renewal_are_failovers(client, cluster, monkeypatch):
    def is_late(turn):
        with monkeypatch.context() as patch:
            patch.setattr(turn._core, "_notice", math.inf)
            assert turn.is_stopping
        late.stop()

    with pytest.raises(ZeroDivisionError):
        client.standby("s", "a", ttl=NEVER).run(lambda _: 1 / 0)
    late = client.standby("s", "b", ttl=NEVER)
    late.run(is_late)
    for name in "cd":
        client.standby("s", name, ttl=NEVER).run(lambda _: None)

    def events():
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        url = f"http://{cluster.endpoints[0]}/?namespace={client.namespace}"
        with direct.open(url, timeout=HANG) as answer:
            lines = re.sub("<[^>]*>", "", answer.read().decode()).splitlines()
        own = "\n".join(line for line in lines if "in namespace" not in line)
        return {name: kind for kind, name in re.findall(r"(\w+): s went from (\w)", own)}

    wait_until(lambda: "c" in events(), "the page has the last event")
    assert events() == {"a": "Failover", "b": "Failover", "c": "Handover"}


@in_flavours()
async def test_stop_lets_the_work_finish_and_is_final(flavour, own, source):
    async def work(turn):
        threading.Thread(target=standby.stop).start()
        assert await got(turn.wait_stopping())
        return await got(turn.state.object("a", "A").set("key", "last"))

    standby = own.standby("s", "m", ttl=NEVER)
    assert await got(standby.run(flavour.function(work))) == "last"
    assert source.token is None
    assert await got(standby.run(pytest.fail)) is None


@in_flavours()
async def test_a_move_waits_for_the_work_and_logs_its_error(flavour, own, source, caplog):
    async def first(turn):
        source.move(NEVER)
        await got(turn.wait_stopping())
        raise ValueError(await got(turn.state.object("a", "A").set("key", "still the owner")))

    work = flavour.function(first_then_again(first))
    assert await got(own.standby("s", "m", ttl=NEVER).run(work)) == "again"
    assert "ValueError: still the owner" in caplog.text


@in_flavours()
async def test_a_master_stands_by_again_after_a_loss(flavour, own, source, client):
    async def first(turn):
        source.take()
        await got(turn.state.object("a", "A").set("key", "late"))

    work = flavour.function(first_then_again(first))
    assert await got(own.standby("s", "m", ttl=NEVER).run(work)) == "again"
    assert client.state.object("a", "A").get("key", None) is None


@in_flavours(Asyncio, Twisted)
async def test_work_that_ignores_a_move_is_cancelled_before_the_release(flavour, own, source):
    held = []

    async def first(turn):
        source.move(0.1)
        try:
            await flavour.wait(Future())
        finally:
            owner = (await own.changesources.get(source.id)).claimant
            held.append(owner.token == turn.fence.token)

    assert await own.standby("s", "m", ttl=NEVER).run(first_then_again(first)) == "again"
    assert held == [True]


@in_flavours(Asyncio, Twisted)
async def test_work_may_answer_a_move_by_cancelling_what_it_awaits(flavour, own, source):
    async def first(turn):
        serving = flavour.wait(Future())
        source.move(NEVER)
        await turn.wait_stopping()
        serving.cancel()
        await serving

    assert await own.standby("s", "m", ttl=NEVER).run(first_then_again(first)) == "again"


@in_flavours()
async def test_work_that_blocks_is_overdue_and_keeps_the_source(flavour, own, source, caplog):
    overdue, held = threading.Event(), []

    async def first(turn):
        source.move(0.1)
        held.append(overdue.wait(HANG) and source.token == turn.fence.token)

    standby = own.standby("s", "m", ttl=NEVER, on_overdue=overdue.set)
    assert await got(standby.run(flavour.function(first_then_again(first)))) == "again"
    assert held == [True]
    assert caplog.text.count("has not stopped its work") == 1


@in_flavours(Asyncio, Twisted)
async def test_a_cancelled_run_waits_for_work_that_swallows_it(flavour, own, source):
    began, unwinding, written = Future(), Future(), []

    async def work(turn):
        for step in (began, unwinding):
            step.set_result(None)
            with pytest.raises(flavour.Cancelled):
                await flavour.wait(Future())
        written.append(await turn.state.object("a", "A").set("key", turn.is_stopping))

    running = flavour.start(own.standby("s", "m", ttl=NEVER).run(work))
    for step in (began, unwinding):
        await flavour.wait(step)
        running.cancel()
    with pytest.raises(flavour.Cancelled):
        await running
    assert (written, source.token) == ([True], None)


@in_flavours(Asyncio, Twisted)
async def test_a_cancelled_run_leaves_the_queue(flavour, own, source):
    source.add_rival()
    running = flavour.start(own.standby("s", "m", ttl=NEVER).run(pytest.fail))
    await own.cluster.members()  # This lets the task begin.
    wait_until(lambda: source.queue, "it waits")
    running.cancel()
    with pytest.raises(flavour.Cancelled):
        await running
    assert source.queue == []


@in_flavours(Twisted)
async def test_no_work_starts_in_a_turn_that_a_busy_reactor_has_missed(own, source, caplog):
    caplog.set_level(logging.INFO, "holdfast")
    tokens = []
    running = own.standby("s", "m", ttl=NEVER).run(lambda turn: tokens.append(turn.fence.token))
    wait_until(lambda: "m owns s" in caplog.text, "it has its turn")
    missed = source.token
    source.take()
    wait_until(lambda: "is lost" in caplog.text, "it has lost its turn")
    await running
    assert [token > missed for token in tokens] == [True]


@in_flavours(Twisted)
async def test_the_deferred_of_stop_fires_after_the_run(own, source):
    standby, results = own.standby("s", "m", ttl=NEVER), []
    standby.run(lambda turn: turn.wait_stopping()).addBoth(results.append)
    wait_until(lambda: source.token, "it owns the source")
    await standby.stop()
    assert (results, source.token) == ([None], None)


@in_flavours()
async def test_the_end_of_a_run_is_logged_in_case_nobody_waits_for_it(flavour, own, caplog):
    async def work(_):
        pass

    caplog.set_level(logging.INFO, "holdfast")
    await got(own.standby("s", "m", ttl=NEVER).run(flavour.function(work)))
    assert "master m ends, because its work has returned" in caplog.text
    for name, error in [("m", ZeroDivisionError), ("", BadRequest)]:
        with pytest.raises(error):
            await got(own.standby("s", name, ttl=NEVER).run(lambda _: 1 / 0))
    failed, refused = [one for one in caplog.records if one.levelno >= logging.ERROR]
    assert "master m has failed in its work, and ends: ZeroDivisionError" in failed.message
    assert failed.exc_info
    assert "cannot stand by, and ends" in refused.message


@in_flavours()
async def test_a_loop_over_a_follower_ends_when_the_work_is_asked_to_stop(flavour, own):
    seen = []

    async def work(turn):
        await got(turn.state.object("a", "A").set("key", 1))
        follower = turn.state.follow(await got(turn.state.get_object_id("a", "A")))
        if hasattr(follower, "__iter__"):
            for batch in follower:
                seen.append(batch.values)
        else:
            async for batch in follower:
                seen.append(batch.values)
        # Work that winds down can still wait for what it needs.
        await got(turn.state.object("a", "A").set("key", 2))
        return (await got(follower.next())).values

    standby = own.standby("s", "m", ttl=NEVER)
    begin(lambda: (wait_until(lambda: seen, "it follows"), standby.stop()))
    assert await got(standby.run(flavour.function(work))) == {"key": b"2"}
    assert seen == [{"key": b"1"}]


@pytest.mark.parametrize("wait", ["follow", "create_exclusive"])
def test_the_end_of_a_turn_ends_a_wait(client, object_id, wait):
    is_creating, may_create = threading.Event(), threading.Event()

    def create(_):
        is_creating.set()
        may_create.wait(NEVER)
        return b""

    def work(turn):
        if wait == "follow":
            follower = turn.state.follow(object_id)
            waiting = begin(follower.next)
            wait_until(lambda: follower._core._watch, "it waits")
        else:
            begin(client.state.create_exclusive, object_id, "key", create, ttl=HANG)
            assert is_creating.wait(HANG)
            revision = client.state.list_state_page(object_id).revision
            waiting = begin(turn.state.create_exclusive, object_id, "key", create, wait=math.inf)
            wait_until(lambda: client.state.list_state_page(object_id).revision > revision, "waits")
        return waiting

    waiting = client.standby("s", "m", ttl=NEVER).run(work)
    assert isinstance(waiting.exception(HANG), StaleFence)
    may_create.set()


def test_an_old_owner_gets_nothing_that_has_already_arrived(client, object_id):
    for key in "ab":
        client.state.set(object_id, key, b"")

    def work(turn):
        follower, export = turn.state.follow(object_id), turn.state.export()
        assert (next(follower).values, bool(next(export))) == ({"a": b""}, True)
        return follower, export

    follower, export = client.standby("s", "m", ttl=NEVER).run(work)
    assert list(follower) == []
    for wait in (follower.next, lambda: follower.next(HANG), lambda: next(export)):
        with pytest.raises(StaleFence):
            wait()


@pytest.mark.parametrize("first", ["run", "work"])
def test_the_end_of_asyncio_run_cancels_the_work_once(cluster, namespace, source, first):
    tasks, written = {}, []

    async def work(turn):
        tasks["work"] = asyncio.current_task()
        try:
            await asyncio.Future()
        finally:
            written.append(await turn.state.object("a", "A").set("key", turn.is_stopping))

    async def main():
        async with aio.Client(cluster.endpoints, namespace=namespace) as own:
            tasks["run"] = asyncio.ensure_future(own.standby("s", "m", ttl=NEVER).run(work))
            await until(Asyncio(), lambda: "work" in tasks)
            # `asyncio.run` does the same, in the order of a set.
            for name in sorted(tasks, key=lambda name: name != first):
                tasks[name].cancel()
            await asyncio.wait(tasks.values())

    asyncio.run(main())
    assert (written, tasks["run"].cancelled(), source.token) == ([True], True, None)


@in_flavours(Twisted)
async def test_coroutine_functions_run_under_twisted_22_4(own, monkeypatch):
    def maybe_deferred(function, *arguments, **options):
        made = function(*arguments, **options)
        return made if isinstance(made, defer.Deferred) else defer.succeed(made)

    async def one(*_):
        return b"1"

    async def two(*_):
        return 2

    async def work(turn):
        await turn.state.update(await turn.state.get_object_id("a", "A"), "one", one)
        values = turn.state.object("a", "A")
        return await values.get("one"), await values.atomic_create("two", two)

    monkeypatch.setattr(holdfast.twisted, "maybeDeferred", maybe_deferred)
    assert await own.standby("s", "m", ttl=NEVER).run(work) == (1, 2)
    assert await own.locks.lock("a", ttl=NEVER).run(two) == 2


def test_the_longest_ttl_gets_the_longest_session(client, source):
    def work(turn):
        values = turn.state.object("a", "A")
        values.set("key", 1)
        idle = turn._core.state._context.engine.runtime.sessions._current.idle
        source.take()
        with pytest.raises(StaleFence):
            values.set("key", 2)
        is_stopping = turn.is_stopping
        standby.stop()
        return idle, is_stopping

    standby = client.standby("s", "m", ttl=86_400)
    assert standby.run(work) == (86_400, True)


def test_an_interrupt_releases_and_propagates_even_during_a_move(client, source):
    def work(turn):
        source.move(NEVER)
        turn.wait_stopping()
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        client.standby("s", "m", ttl=NEVER).run(work)
    assert source.token is None


@pytest.mark.parametrize("how", ["stop", "close"])
def test_a_waiting_master_leaves_the_queue(cluster, namespace, source, how):
    source.add_rival()
    with ThreadPoolExecutor() as pool, cluster.client(namespace=namespace) as own:
        standby = own.standby("s", "m", ttl=NEVER)
        running = pool.submit(standby.run, pytest.fail)
        wait_until(lambda: source.queue, "it waits")
        standby.stop() if how == "stop" else own.close()
        assert (running.result(HANG), source.queue) == (None, [])


def test_closing_the_client_releases_only_after_the_work(client, source, monkeypatch):
    def work(turn):
        client.close()
        return turn.is_stopping and source.token == turn.fence.token

    monkeypatch.setattr(_standby, "_CLOSE_MAX", 0.01)
    assert client.standby("s", "m", ttl=NEVER).run(work) is True
    assert source.token is None


def test_the_exit_leaves_the_source_to_a_daemon_thread_that_works(cluster, namespace, source):
    program = f"""
import threading, time, holdfast
standby = holdfast.Client({cluster.text!r}, namespace={namespace!r}).standby("s", "m", ttl={NEVER})
began = threading.Event()
work = lambda turn: (began.set(), time.sleep({NEVER}))
threading.Thread(target=standby.run, args=[work], daemon=True).start()
began.wait()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=HANG)
    assert source.token is not None


# guarantee: fork-and-signal-safety
def test_a_forked_child_does_not_end_the_turn(client, source):
    def work(turn):
        def child():
            standby.stop()
            assert turn.wait_stopping()
            client.close()

        return in_child(child), turn.is_stopping, source.token == turn.fence.token

    standby = client.standby("s", "m", ttl=NEVER)
    assert standby.run(work) == (0, False, True)


def test_an_earlier_lease_of_the_name_is_outwaited(client, caplog):
    caplog.set_level(logging.INFO, "holdfast")
    earlier = client.masters.open_lease("m", Instance.random(), NEVER)
    with ThreadPoolExecutor() as pool:
        running = pool.submit(client.standby("s", "m", ttl=NEVER).run, lambda _: "worked")
        wait_until(lambda: "waits for an earlier lease" in caplog.text, "it waits")
        client.masters.close_lease(earlier.id)
        assert running.result(HANG) == "worked"


def test_a_name_that_another_process_renews_is_an_error(client):
    with client.hold_lease("m", Instance.random(), lasting(0.5)) as other:
        other._core.renew_every(0.1)
        with pytest.raises(LeaseHeld, match="give this one another name"):
            client.standby("s", "m").run(pytest.fail)


def test_a_name_keeps_the_other_sources_that_it_owns_without_a_lease(client, source):
    sources, master = client.changesources, client.masters.find_id("m")
    a, b, partner = map(sources.find_id, ("a", "b", "partner"))
    for one in (source.id, partner):
        sources.set_group(one, "group")
    tokens = [sources.set_master(one, master) for one in (a, b, source.id)]
    with pytest.raises(Refused, match="master m owns a, b without a lease") as refused:
        client.standby("s", "m").run(lambda _: "worked")
    assert refused.value.reason == "LEASE_HELD"
    assert [token_of(client, one) for one in (a, b, source.id)] == tokens
    for one in (a, b):
        sources.set_master(one, None)
    assert client.standby("s", "m", ttl=NEVER).run(lambda _: "worked") == "worked"


def test_what_would_fail_again_is_not_waited_out(client, cluster, tmp_path):
    for standby, error in [
        (client.standby("", "m"), BadRequest),
        (client.standby("s", ""), BadRequest),
        (client.standby("s", "m", ttl=0), BadRequest),
        (client.standby("s", "m", grace=11), BadRequest),
        (Client("127.0.0.1:port").standby("s", "m"), NotApplied),
        (cluster.client(credential=tmp_path / "missing").standby("s", "m"), AccessDenied),
    ]:
        with pytest.raises(error):
            standby.run(pytest.fail)


@in_flavours(Asyncio)
async def test_wrong_arguments_are_named(own, client):
    for call, message in [
        (lambda: own.standby(1, "m"), "source is of type int"),
        (lambda: own.standby("s", "m", ttl="10s"), "ttl is of type str"),
        (lambda: own.standby("s", "m", on_overdue=1), "on_overdue is of type int"),
        (lambda: own.standby("s", "m").run(None), "work is None"),
        (lambda: own.standby("s", "m").run(id), "define it with `async def`"),
        (lambda: client.standby("s", "m").run(got), "use holdfast.aio"),
        (lambda: client.standby("s", "m").run(lambda turn: got(turn)), "use holdfast.aio"),
    ]:
        with pytest.raises(TypeError, match=message):
            await got(call())
