"""``standby.start``: only a stop ends the master, and it says what it does, in each flavour."""

# guarantee: only-a-stop-ends-it

from __future__ import annotations

import asyncio
import gc
import json
import logging
import queue
import signal
import sys
import threading
from concurrent.futures import Future

import pytest

from holdfast import LimitReached, StaleFence, StandbyStatus, aio
from holdfast._engine import loop, task, waiting
from holdfast._standby import background, gate, rival
from holdfast._standby import standby as _standby
from holdfast.instance import Instance
from holdfast.lease import LeaseHolder
from holdfast.watch import Watch
from tests.support.claims import Source
from tests.support.cluster import wait_until
from tests.support.flavours import Asyncio, Blocking, Twisted, got, in_flavours, until
from tests.support.fork import in_child
from tests.support.scale import HANG, NEVER, bound, lasting


@pytest.fixture(autouse=True)
def source(client, monkeypatch):
    """No time limit passes unless the test shortens it."""
    monkeypatch.setattr(_standby, "_LEAVE_MAX", bound(_standby._LEAVE_MAX))
    monkeypatch.setattr(background, "_PAUSE_FIRST", NEVER)
    monkeypatch.setattr(background, "_UNWIND_MAX", NEVER)
    monkeypatch.setattr(rival, "_JOIN_MAX", NEVER)
    return Source(client)


def idle(turn):
    return turn.wait_stopping()


def reach(master, status):
    wait_until(lambda: master.status == status, lambda: f"{master.status} becomes {status}")


def has_lease(client):
    return any(one.lease_id for one in client.masters.list_masters() if one.name == "m")


def errors(caplog):
    return [one.message for one in caplog.records if one.levelno >= logging.ERROR]


@in_flavours()
async def test_the_status_follows_a_life_without_errors(flavour, own, source, client, caplog):
    namesake = client.masters.open_lease("m", Instance.random(), NEVER).id
    owner, may_end = source.add_rival(), Future()

    async def work(turn):
        await got(turn.wait_stopping())
        await got(flavour.wait(may_end))

    standby = own.standby("s", "m", ttl=NEVER)
    master = standby.start(flavour.function(work))
    with pytest.raises(RuntimeError, match="'m' is already running"):
        standby.start(idle)
    await until(flavour, lambda: master.status == "waiting_for_name")
    client.masters.close_lease(namesake)
    await until(flavour, lambda: master.status == "standing_by")
    assert len(source.queue) == 1
    client.masters.close_lease(owner)
    await until(flavour, lambda: master.status == "owner")
    assert json.dumps([master.status, f"{master.status}"]) == '["owner", "owner"]'
    source.move(NEVER)
    await until(flavour, lambda: master.status == "stopping")
    may_end.set_result(None)
    await until(flavour, lambda: master.status == "owner")
    for _ in range(2):
        await got(master.stop())
        assert (master.status, master.last_error) == (StandbyStatus.STOPPED, None)
    assert (source.token, has_lease(client), errors(caplog)) == (None, False, [])

    again = standby.start(idle)
    await until(flavour, lambda: again.status == "owner")
    standby.stop()
    await until(flavour, lambda: again.status == "stopped")
    await got(standby.start(pytest.fail).stop())


class UnprintableError(Exception):
    def __str__(self):
        raise ValueError


@in_flavours()
async def test_no_end_of_the_work_ends_the_master(flavour, own, monkeypatch, caplog):
    monkeypatch.setattr(background, "_PAUSE_FIRST", 0.001)
    ends = [ValueError("bad"), None, UnprintableError(), StaleFence("STALE_FENCE", "another's")]
    # Under asyncio, it ends the event loop.
    ends += [GeneratorExit(), ValueError() if isinstance(flavour, Asyncio) else KeyboardInterrupt()]
    ends += [SystemExit(3)] if isinstance(flavour, Blocking) else [flavour.Cancelled()]
    tokens = []

    async def work(turn):
        tokens.append(turn.fence.token)
        if len(tokens) > len(ends):
            await got(turn.wait_stopping())
        elif error := ends[len(tokens) - 1]:
            raise error

    master = own.standby("s", "m", ttl=NEVER).start(flavour.function(work))
    await until(flavour, lambda: len(tokens) > len(ends))
    last = "SystemExit: 3" if isinstance(flavour, Blocking) else "CancelledError"
    assert (master.status, master.last_error) == ("owner", last)
    await got(master.stop())
    assert tokens == sorted(set(tokens))
    assert errors(caplog) == [
        f"master m has failed in its work, and pauses for {pause} s: {text}"
        for pause, text in [
            (0.001, "ValueError: bad"),
            (0.002, "the work returned unasked; end it with turn.wait_stopping()"),
            (0.004, "UnprintableError"),
            (0.008, "StaleFence: another's"),
            (0.016, "GeneratorExit"),
            (0.032, type(ends[-2]).__name__),
            (0.064, last),
        ]
    ]


def test_pauses_double_up_to_a_limit_and_start_anew_after_a_quiet_minute(monkeypatch):
    monkeypatch.undo()
    backoff, now, pauses = background.Backoff(), 0.0, []
    for _ in range(7):
        backoff.note("bad", now)
        pauses.append(backoff.pause)
        now += backoff.pause + 59
    assert pauses == [1, 2, 4, 8, 16, 30, 30]
    assert (backoff.error(now), backoff.error(now + 1)) == ("bad", None)
    backoff.note("worse", now + 1)
    assert backoff.pause == 1


@in_flavours()
async def test_a_pause_frees_source_and_name_and_a_stop_ends_it(flavour, own, source, client):
    master = own.standby("s", "m", ttl=NEVER).start(lambda _: 1 / 0)
    await until(flavour, lambda: master.status == "pausing" and not has_lease(client))
    assert (source.token, master.last_error) == (None, "ZeroDivisionError: division by zero")
    await got(master.stop())
    assert master.status == "stopped"


def test_a_refusal_is_logged_and_tried_again(client, monkeypatch, caplog):
    monkeypatch.setattr(background, "_PAUSE_FIRST", 0.001)
    with client.standby("s", "m", ttl=0.1).start(pytest.fail) as master:
        wait_until(lambda: caplog.text.count("m cannot stand by, and pauses") > 1, "it tries again")
        assert master.last_error.startswith("BadRequest: ")


@pytest.mark.parametrize("role", ["owner", "standing_by"])
@pytest.mark.parametrize("other", ["s", "same group"])
def test_processes_share_a_name(client, source, monkeypatch, caplog, role, other):
    for one in {source.id, client.changesources.find_id(other)}:
        client.changesources.set_group(one, "group")
    if role == "standing_by":
        source.add_rival()
    first = client.standby("s", "m", ttl=NEVER).start(idle)
    reach(first, role)
    monkeypatch.setattr(rival, "_JOIN_MAX", 0)
    waits, news = queue.SimpleQueue(), rival.Rival._news
    monkeypatch.setattr(rival.Rival, "_news", lambda it, time: waits.put(time) or news(it, time))
    with client.standby(other, "m", ttl=NEVER).start(idle) as second:
        assert waits.get(timeout=HANG) is None, "it polls"
        first.stop()
        reach(second, role)
    assert errors(caplog) == []


@pytest.mark.parametrize("sign", ["a claim", "a renewal"])
def test_one_name_for_two_sources_is_an_error_unless_the_other_has_crashed(
    client, source, monkeypatch, sign
):
    monkeypatch.setattr(rival, "_JOIN_MAX", 0)
    monkeypatch.setattr(rival, "_POLL", 0.01)
    reads, read = queue.SimpleQueue(), rival.Rival._read
    monkeypatch.setattr(rival.Rival, "_read", lambda it: reads.put(None) or read(it))
    source.add_rival()
    namesake = client.masters.open_lease("m", Instance.random(), NEVER).id
    with client.standby("s", "m", ttl=NEVER).start(pytest.fail) as master:
        for _ in range(3):
            reads.get(timeout=HANG)
        assert master.status != "pausing"
        if sign == "a claim":
            client.changesources.claim(namesake, client.changesources.find_id("other"))
        else:
            client.masters.keep_alive(namesake)
        reach(master, "pausing")
        assert "the name m is in use, but not for s" in master.last_error


@pytest.mark.parametrize("call", ["start", "run"])
def test_a_master_needs_no_watch(client, source, monkeypatch, caplog, call):
    refusals, turns = queue.SimpleQueue(), queue.SimpleQueue()

    async def refuse(_):
        refusals.put(None)
        raise LimitReached("TOO_MANY_WATCHES", "this connection has too many watches")

    monkeypatch.setattr(Watch, "_connect", refuse)
    monkeypatch.setattr(rival, "_POLL", 0.01)
    namesake = client.masters.open_lease("m", Instance.random(), NEVER).id
    standby = client.standby("s", "m", ttl=NEVER)
    work = lambda turn: turns.put(turn) or idle(turn)  # noqa: E731
    threading.Thread(target=getattr(standby, call), args=[work], daemon=True).start()
    refusals.get(timeout=HANG)
    client.masters.close_lease(namesake)
    assert turns.get(timeout=HANG).fence.token == source.token
    assert errors(caplog) == []


def test_a_lease_that_is_granted_during_a_stop_is_closed(client, monkeypatch):
    granted, may_answer, open_lease = Future(), task.Signal(), LeaseHolder.open

    async def open_slowly(*arguments):
        lease = await open_lease(*arguments)
        granted.set_result(None)
        await may_answer.wait()
        return lease

    monkeypatch.setattr(LeaseHolder, "open", open_slowly)
    standby = client.standby("s", "m", ttl=NEVER)
    with standby.start(pytest.fail) as master:
        granted.result(HANG)
        standby.stop()
        wait_until(master._core._seeking.done, "it has stopped waiting")
        may_answer.tell(True)
    assert not has_lease(client)


def test_masters_start_a_few_at_a_time_and_wait_without_a_slot(client, monkeypatch):
    opened, may_open, open_lease = queue.SimpleQueue(), task.Signal(), LeaseHolder.open

    async def open_slowly(context, name, *rest):
        opened.put(name)
        await may_open.wait()
        return await open_lease(context, name, *rest)

    monkeypatch.setattr(gate, "SLOTS", 1)
    monkeypatch.setattr(LeaseHolder, "open", open_slowly)
    masters = [client.standby("s", "a", ttl=NEVER).start(idle)]
    assert opened.get(timeout=HANG) == "a"
    masters += [client.standby("s", name, ttl=NEVER).start(idle) for name in "xabc"]
    wait_until(lambda: len(gate.of(client.engine.runtime)._waiters) == 4, "the others wait")
    masters[1].stop()
    may_open.tell(True)
    wanted = ["owner", "standing_by", "standing_by", "stopped", "waiting_for_name"]
    wait_until(lambda: sorted(one.status for one in masters) == wanted, "all have started")


@in_flavours(Asyncio, Twisted)
async def test_a_stop_cancels_late_work_before_the_release(flavour, own, source, monkeypatch):
    monkeypatch.setattr(background, "_STOP_SHARE", 0.01 / NEVER)
    held = []

    async def work(turn):
        try:
            await flavour.wait(Future())
        finally:
            held.append((await own.changesources.get(source.id)).claimant.token == turn.fence.token)

    async with own.standby("s", "m", ttl=NEVER).start(work) as master:
        await until(flavour, lambda: master.status == "owner")
    assert (held, source.token, master.status) == ([True], None, "stopped")


@in_flavours()
async def test_work_that_outlasts_a_stop_keeps_the_source(
    flavour, own, source, monkeypatch, caplog
):
    monkeypatch.setattr(background, "_STOP_SHARE", 0.01 / NEVER)
    monkeypatch.setattr(background, "_UNWIND_MAX", 0.01)
    turns, may_end = [], Future()

    async def work(turn):
        turns.append(turn)
        try:
            await got(flavour.wait(task.follow(may_end)))
        finally:
            await got(flavour.wait(may_end))

    master = own.standby("s", "m", ttl=NEVER).start(flavour.function(work))
    await until(flavour, lambda: turns)
    await got(master.stop())
    assert (master.status, source.token) == ("stopping", turns[0].fence.token)
    assert errors(caplog) == ["master m has not stopped its work, and keeps s until that ends"]
    with pytest.raises(StaleFence):
        await got(turns[0].state.object("a", "A").set("key", 1))
    may_end.set_result(None)
    await until(flavour, lambda: master.status == "stopped")
    assert source.token is None


@in_flavours(Blocking, Asyncio)
async def test_the_work_may_stop_its_own_master(flavour, own, source, caplog):
    handle, written = Future(), []

    async def work(turn):
        await got(handle.result(HANG).stop())
        written.append(await got(turn.state.object("a", "A").set("key", turn.is_stopping)))

    handle.set_result(own.standby("s", "m", ttl=NEVER).start(flavour.function(work)))
    await until(flavour, lambda: handle.result().status == "stopped")
    assert (written, source.token, errors(caplog)) == ([True], None, [])


@in_flavours()
async def test_a_dropped_handle_runs_until_the_client_is_closed(flavour, own, source, monkeypatch):
    monkeypatch.setattr(_standby, "_CLOSE_MAX", HANG)
    turns = []
    own.standby("s", "m", ttl=NEVER).start(lambda turn: turns.append(turn) or idle(turn))
    await until(flavour, lambda: turns)
    gc.collect()
    assert not turns[0].is_stopping
    await got(own.close())
    assert (turns[0].is_stopping, source.token) == (True, None)


@pytest.mark.parametrize("status", ["connecting", "standing_by", "owner"])
def test_the_end_of_the_event_loop_is_logged(cluster, client, source, caplog, status):
    async def main():
        master = standby.start(idle)
        while master.status != status:
            await asyncio.sleep(0.005)
        return master

    if status == "standing_by":
        source.add_rival()
    standby = aio.Client(cluster.endpoints, namespace=client.namespace).standby("s", "m", ttl=NEVER)
    with pytest.raises(RuntimeError, match="no running event loop"):
        standby.start(idle)
    master = asyncio.run(main())
    reach(master, "stopped")
    assert "its task was cancelled" in master.last_error
    assert caplog.text.count("master m ends without a stop") == 1
    assert not has_lease(client)


@pytest.fixture
def event_loop():
    event_loop = asyncio.new_event_loop()
    yield event_loop
    if not event_loop.is_closed():
        event_loop.run_until_complete(aio._UnderWay(aio._background.stop_all()))
        event_loop.close()
    for left in asyncio.all_tasks(event_loop):
        left._log_destroy_pending = False  # It would be logged during some later test.


def run_until(event_loop, condition):
    event_loop.run_until_complete(until(Asyncio(), condition))


def start_on(event_loop, standby, work):
    async def start():
        return standby.start(work)

    return event_loop.run_until_complete(start())


@pytest.mark.parametrize("status", ["standing_by", "owner"])
def test_a_closed_event_loop_ends_the_master(
    cluster, client, source, event_loop, monkeypatch, caplog, status
):
    monkeypatch.setattr("holdfast._facade.event_loop._POLL_MAX", 0.01)
    if status == "standing_by":
        source.add_rival()
    standby = aio.Client(cluster.endpoints, namespace=client.namespace).standby("s", "m", ttl=NEVER)
    master = start_on(event_loop, standby, idle)
    run_until(event_loop, lambda: master.status == status)
    event_loop.close()
    reach(master, "stopped")
    assert (master.last_error, has_lease(client)) == ("its event loop was closed", False)
    assert "master m ends without a stop: its event loop was closed" in caplog.text


def test_an_abandoned_event_loop_loses_its_turn_until_it_runs_again(
    cluster, client, source, event_loop, monkeypatch, caplog
):
    monkeypatch.setattr(background, "_PAUSE_FIRST", 0.001)
    steps, ttl = [], lasting(0.5)

    async def work(turn):
        steps.append(turn.fence.token)
        await (asyncio.Future() if len(steps) == 1 else turn.wait_stopping())

    standby = aio.Client(cluster.endpoints, namespace=client.namespace).standby("s", "m", ttl=ttl)
    master = start_on(event_loop, standby, work)
    run_until(event_loop, lambda: steps)
    wait_until(lambda: not has_lease(client), "it has released")
    why = f"its event loop has not run for {ttl:g} s"
    assert (master.status, master.last_error, source.token) == ("pausing", why, None)
    assert errors(caplog) == [f"master m releases s: {why}"]
    run_until(event_loop, lambda: len(steps) == 2)
    assert steps[0] < steps[1] == source.token


@in_flavours(Twisted)
async def test_a_grant_that_no_worker_takes_up_is_released(
    flavour, own, client, monkeypatch, caplog
):
    monkeypatch.setattr(background, "_PAUSE_FIRST", 0.001)
    ttl, tokens = lasting(0.5), []
    master = own.standby("s", "m", ttl=ttl).start(idle)
    running = own.standby("other", "n", ttl=ttl).run(lambda turn: tokens.append(turn.fence.token))

    def is_released():
        leases = [one.lease_id for one in client.masters.list_masters()]
        return len(errors(caplog)) == 2 and not any(leases)

    wait_until(is_released, "both have released")  # This blocks the reactor.
    why = f"its event loop or thread has not started the work within {ttl:g} s"
    assert (master.status, master.last_error, tokens) == ("pausing", why, [])
    assert f"master n releases other: {why}" in errors(caplog)
    await running
    await until(flavour, lambda: master.status == "owner")
    assert len(tokens) == 1
    await master.stop()


# guarantee: fork-and-signal-safety
@pytest.mark.parametrize("call", ["stop", "close"])
def test_a_signal_handler_stops_the_master_while_its_thread_logs(
    client, source, monkeypatch, caplog, call
):
    class Interrupted(logging.Handler):
        def emit(self, record):
            if record.msg == "interrupted":
                signal.raise_signal(signal.SIGUSR1)
                statuses.append(master.status)

    caplog.set_level(logging.INFO, "holdfast")
    monkeypatch.setattr(waiting, "_LOGGING_MAX", 0.01)
    monkeypatch.setattr(background.log, "handlers", [Interrupted()])
    master, statuses = client.standby("s", "m", ttl=NEVER).start(idle), []
    reach(master, "owner")
    stop = master.stop if call == "stop" else client.close
    before = signal.signal(signal.SIGUSR1, lambda *_: stop())
    try:
        background.log.info("interrupted")
    finally:
        signal.signal(signal.SIGUSR1, before)
    reach(master, "stopped")
    assert (len(statuses), source.token) == (1, None)
    assert statuses != ["stopped"], "the package's thread has waited for the log handler"


def test_a_stop_waits_only_so_long_for_the_packages_thread(client, source, monkeypatch):
    master, may_go_on = client.standby("s", "m", ttl=NEVER).start(idle), threading.Event()
    reach(master, "owner")
    loop.here().call_soon(lambda: may_go_on.wait(HANG))
    with monkeypatch.context() as patch:
        patch.setattr(_standby, "_LEAVE_MAX", 0)
        for name in ("_STOP_SHARE", "_UNWIND_MAX"):
            patch.setattr(background, name, 0)
        master.stop()
    assert master.status == "stopping"
    may_go_on.set()
    reach(master, "stopped")
    assert source.token is None


# guarantee: fork-and-signal-safety
def test_a_forked_child_says_why_it_has_no_master_and_can_start_one(client, source):
    def child():
        assert master.status == "stopped"
        assert "start it after the fork" in master.last_error
        master.stop()
        with standby.start(pytest.fail) as own:
            reach(own, "waiting_for_name")
        client.close()

    standby = client.standby("s", "m", ttl=NEVER)
    with standby.start(idle) as master:
        reach(master, "owner")
        token = source.token
        assert in_child(child) == 0
        assert (master.status, source.token) == ("owner", token)


def test_a_start_that_fails_leaves_nothing_running(client, monkeypatch):
    standby = client.standby("s", "m", ttl=NEVER)
    for work, message in [(None, "work is None"), (got, "use holdfast.aio")]:
        with pytest.raises(TypeError, match=message):
            standby.start(work)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", lambda _: sys.exit("no thread"))
        with pytest.raises(SystemExit):
            standby.start(idle)
    wait_until(lambda: not standby._core._runs, "the run has ended")
    with standby.start(idle) as master:
        reach(master, "owner")
