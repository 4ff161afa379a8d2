"""A lock has at most one holder per slot, and its fence is valid only while held."""

# guarantee: lock-slots, fenced-locks

from __future__ import annotations

import asyncio
import functools
import math
import os
import pty
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from holdfast import BadRequest, Compacted, LeaseLost, LockTaken, Refused, StaleFence, aio
from holdfast._engine.plans import Unary
from holdfast.changesources import LockFence
from holdfast.lease import Loss
from holdfast.locks import UNLIMITED, Request, Requester
from holdfast.stm import Store
from holdfast.watch import LockChanged, LockFilter, Watch
from tests.support.checkout import binary
from tests.support.cluster import wait_until
from tests.support.patience import wait_until_attached
from tests.support.proxy import Flow
from tests.support.scale import HANG, NEVER, bound, lasting


# guarantee: lock-slots, fenced-locks
def test_lock_is_free_after_the_block_and_its_fence_is_not(client):
    job = client.state.get_object_id("job", "Test")
    with client.locks.hold("nightly") as lock:
        assert lock.is_live
        assert client.state.set(job, "at", b"1", fence=lock.fence).written
        found = client.locks.get("nightly")
        assert (found.slots, found.slot_names, found.waiting) == (1, (), ())
        assert [holder.token for holder in found.holders] == [lock.fence.token]
        assert [one.name for one in client.locks.list_locks()] == ["nightly"]
    assert client.locks.get("nightly") is None
    with pytest.raises(StaleFence):
        client.state.set(job, "at", b"2", fence=lock.fence)
    with pytest.raises(LeaseLost):
        lock.check()
    with client.locks.hold("nightly") as again:
        assert again.fence.token > lock.fence.token


# guarantee: fenced-locks
def test_variables_are_written_only_while_the_lock_is_held(client):
    with client.locks.hold("nightly") as lock:
        store = Store(client).with_fence(lock.fence)
        assert store.transact(lambda transaction: transaction.put("runs", 1)) is None
    with pytest.raises(StaleFence):
        store.transact(lambda transaction: transaction.put("runs", 2))
    assert Store(client).usevar("runs").value == 1


# guarantee: lock-slots
def test_others_wait_and_give_up(client):
    first = client.locks.hold("deploy")
    for wait in (0.0, 0.2):
        began = time.monotonic()
        with pytest.raises(LockTaken, match="'deploy' is held by others"):
            client.locks.hold("deploy", wait=wait)
        assert time.monotonic() - began >= wait
    assert client.locks.get("deploy").waiting == ()
    got = []
    waiting = threading.Thread(target=lambda: got.append(client.locks.hold("deploy")))
    waiting.start()
    wait_until(lambda: len(client.locks.get("deploy").waiting) == 1, "it waits")
    assert not got
    first.release()
    waiting.join(bound(2.0))
    assert got[0].fence.token > first.fence.token
    got[0].release()


# guarantee: lock-slots
def test_slots_have_names_and_are_the_same_for_all(client):
    with (
        client.locks.hold("kit", slots=("a", "b")) as one,
        client.locks.hold("kit", slots=["a", "b"]) as two,
    ):
        assert {one.slot, two.slot} == {0, 1}
        assert client.locks.get("kit").slot_names == ("a", "b")
        with pytest.raises(Refused, match="while it is in use") as refused:
            client.locks.hold("kit", slots=3)
        assert refused.value.reason == "OTHER_SLOTS"


def test_free_lock_is_granted_however_short_the_wait(client):
    with client.locks.hold("job", wait=0.002) as lock:
        assert lock.is_live


@pytest.mark.parametrize(("slots", "error"), [(0, Refused), ([], Refused), ("ab", TypeError)])
def test_slots_that_make_no_sense_are_refused(client, slots, error):
    with pytest.raises(error, match="slots"):
        client.locks.hold("kit", slots=slots)


def test_holder_learns_that_its_lock_was_taken_away(client):
    watch = client.watch(LockFilter("job"))
    lock = client.locks.hold("job", ttl=lasting(1.0))
    told = []
    lock.on_lost(told.append)
    granted = watch.next().event
    lease = client.locks.get("job").holders[0].lease_id
    assert granted == LockChanged("job", 0, lease, lock.fence.token)
    client.masters.close_lease(lease)
    assert watch.next().event == LockChanged("job", 0, None, None)
    wait_until(lambda: told == [Loss.ENDED], "it was told")
    assert not client.locks.release(LockFence("job", lock.fence.token))


# guarantee: lost-locks-are-reported
def test_holder_that_is_cut_off_knows_before_the_next_one_holds(hidden_cluster, namespace):
    with hidden_cluster.client(namespace=namespace) as client:
        lock = client.locks.hold("job", ttl=lasting(1.0))
        with hidden_cluster.direct_client(namespace=namespace) as other:
            hidden_cluster.proxies.flow(down=Flow.HOLD)
            with other.locks.hold("job"):
                assert not lock.is_live
            hidden_cluster.proxies.flow(down=Flow.PASS)


def test_cancelled_wait_leaves_the_queue(cluster, namespace):
    async def main():
        async with aio.Client(cluster.endpoints, namespace=namespace) as client:
            async with await client.locks.hold("job"):
                waiting = asyncio.create_task(client.locks.hold("job"))
                while not (await client.locks.get("job")).waiting:
                    await asyncio.sleep(0.01)
                waiting.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await waiting
                while (await client.locks.get("job")).waiting:
                    await asyncio.sleep(0.01)
            async with await client.locks.hold("job", wait=0.0) as lock:
                assert lock.is_live

    asyncio.run(asyncio.wait_for(main(), HANG))


def test_lock_with_a_grace_is_free_long_before_its_ttl(hidden_cluster, namespace):
    with hidden_cluster.client(namespace=namespace) as client:
        lock = client.locks.hold("job", ttl=NEVER, grace=lasting(1.0))
        wait_until_attached(lock._core.lease.life)
        hidden_cluster.proxies.flow(up=Flow.HOLD, down=Flow.HOLD)
        hidden_cluster.proxies.cut()
        other = hidden_cluster.direct_client(namespace=namespace)
        with other, other.locks.hold("job", wait=HANG):
            assert not lock.is_live
        hidden_cluster.mend()


# guarantee: lock-capacity
def test_readers_share_and_do_not_starve_a_writer(client):
    with ThreadPoolExecutor(1) as threads:
        with client.locks.hold("db", shared=True), client.locks.hold("db", shared=True, wait=0):
            writing = threads.submit(client.locks.hold, "db")
            wait_until(lambda: client.locks.get("db").waiting, "the writer waits")
            found = client.locks.get("db")
            assert found.capacity == found.waiters[0].weight == UNLIMITED
            with pytest.raises(LockTaken):
                client.locks.hold("db", shared=True, wait=0)
            assert not writing.done()
        with writing.result(HANG) as writer:
            [holder] = client.locks.get("db").holders
            assert (holder.token, holder.slot) == (writer.fence.token, writer.slot)


# guarantee: lock-capacity
def test_weights_add_up_to_the_capacity_at_most(client):
    hold = functools.partial(client.locks.hold, "ram", capacity=8, wait=0)
    with hold(weight=7), hold():
        assert [holder.weight for holder in client.locks.get("ram").holders] == [7, 1]
        with pytest.raises(LockTaken):
            hold()
    with hold(exclusive=True), pytest.raises(LockTaken):
        hold()
    hold(capacity=2**63, weight=2**63).release()
    for beyond in ({"capacity": 2**63 + 1}, {"capacity": 0}, {"weight": 9}, {"weight": 0}):
        with pytest.raises(BadRequest, match=next(iter(beyond))):
            hold(**beyond)


@pytest.mark.parametrize(
    ("options", "error", "words"),
    [
        ({"shared": True, "exclusive": True}, ValueError, "exclusive takes all"),
        ({"weight": 2, "exclusive": True}, ValueError, "exclusive takes all"),
        ({"slots": 3, "exclusive": True}, ValueError, "slots cannot be combined"),
        ({"slots": ["a"], "shared": True}, ValueError, "slots cannot be combined"),
        ({"weight": -1}, ValueError, "weight is -1"),
        ({"capacity": 1.5}, TypeError, "capacity is of type float"),
        ({"label": 7}, TypeError, "label is of type int"),
        ({"ttl": math.inf}, ValueError, "ttl is inf"),
        ({"wait": math.nan}, ValueError, "wait is nan"),
    ],
)
def test_options_that_make_no_sense_are_refused_at_once(client, options, error, words):
    with pytest.raises(error, match=words):
        client.locks.lock("job", **options)


# guarantee: visible-lock-holders
def test_holders_and_waiters_say_who_they_are(client, monkeypatch):
    monkeypatch.setattr("sys.argv", ["/opt/deploy.py", "--password=secret"])
    began_ms = time.time_ns() // 10**6
    with ThreadPoolExecutor(1) as threads, client.locks.hold("job"):
        waiting = threads.submit(client.locks.hold, "job", label="x" * 256)
        wait_until(lambda: client.locks.get("job").waiting, "it waits")
        found = client.locks.get("job")
    [holder], [waiter] = found.holders, found.waiters
    assert holder.requester == Requester(socket.gethostname(), os.getpid(), "deploy.py")
    assert (waiter.lease_id, waiter.requester.label) == (found.waiting[0], "x" * 256)
    assert began_ms <= holder.since_unix_ms <= waiter.since_unix_ms
    waiting.result().release()
    with pytest.raises(BadRequest, match="label"):
        client.locks.hold("job", label="x" * 257)


# guarantee: visible-lock-holders
@pytest.mark.parametrize(
    ("program", "label"),
    [
        ("/lib/tool/__main__.py", "tool"),
        ("-c", Path(sys.executable).name),
        ("caf\udce9.py", "caf?.py"),
        ("\u00e9" * 200, "\u00e9" * 127),
    ],
    ids=["module", "command", "not UTF-8", "long"],
)
def test_default_label_always_fits(monkeypatch, program, label):
    monkeypatch.setattr("sys.argv", [program])
    request = Request("job").acquire("default", 1, first_lease_id=0, only_free=False)
    assert request.requester.label == label


# `wait=inf` ended the package's thread, and each waiter saw every grant.
# guarantee: lock-slots
def test_lock_takes_three_writes_and_a_waiter_sees_only_its_grant(client, monkeypatch):
    monkeypatch.setattr("holdfast._lease.spares.SECONDS", 0.0)
    client.locks.hold("job").release()
    names, seen = [], []
    plan, take = Unary.__init__, Watch.take
    monkeypatch.setattr(Unary, "__init__", lambda *all_: names.append(all_[1].name) or plan(*all_))
    monkeypatch.setattr(Watch, "take", lambda watch: seen.append(take(watch)) or seen[-1])
    client.locks.hold("job", ttl=NEVER).release()
    assert names == ["OpenLockLease", "Acquire", "CloseLease"]

    def hold():
        client.locks.hold("job", ttl=NEVER, wait=math.inf).release()

    with ThreadPoolExecutor(3) as threads, client.locks.hold("job"):
        waiting = [threads.submit(hold) for _ in range(3)]
        wait_until(lambda: len(client.locks.get("job").waiting) == 3, "all wait")
    assert [one.result() for one in waiting] == [None] * 3
    assert (len(seen), names.count("Acquire")) == (3, 5)


# guarantee: lock-slots
def test_waiter_whose_watch_comes_too_late_asks_again(client, monkeypatch):
    first, open_watch = client.locks.hold("job"), Watch.open

    async def late(context, filters, revision, progress):
        if revision is None:
            return await open_watch(context, filters, revision, progress)
        await first._core.release()
        raise Compacted("COMPACTED", "the grant is no longer in the history")

    monkeypatch.setattr(Watch, "open", late)
    with client.locks.hold("job") as second:
        assert second.fence.token > first.fence.token


# At a terminal, `kill -INT` never reached the command, and Ctrl-C left its children running.
# guarantee: lost-locks-are-reported
@pytest.mark.parametrize("is_typed", [False, True])
def test_interrupt_at_a_terminal_ends_the_command_and_its_children(cluster, namespace, is_typed):
    script = "trap 'sleep 0.2; exit 3' INT; trap '' HUP; sleep 600 & echo $!; wait"
    command = [binary(), "lock", "job", "--endpoints", cluster.text, "--namespace", namespace]
    keyboard, terminal = pty.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as stdin:
        holder = subprocess.Popen(
            ["setsid", "--ctty", "env", "--default-signal=INT", *command, "--", "sh", "-c", script],
            stdin=stdin,
            stdout=subprocess.PIPE,
        )
        with holder:
            try:
                child = int(holder.stdout.readline())
                if is_typed:
                    keys.write(b"\x03")
                else:
                    holder.send_signal(signal.SIGINT)
                assert holder.wait(HANG) == 3
            finally:
                holder.kill()
    assert not Path(f"/proc/{child}").exists()


# Without a terminal, the end of the command sent SIGHUP to its caller's stopped processes.
def test_end_of_the_command_does_not_hang_up_on_its_caller(cluster, namespace):
    script = """sleep 600 >&- & kill -STOP $!
    "$@" -- true; read -r _ _ state _ </proc/$!/stat; kill -KILL $!; echo "$state"
    """
    command = [binary(), "lock", "job", "--endpoints", cluster.text, "--namespace", namespace]
    said = subprocess.check_output(["sh", "-c", script, "sh", *command], start_new_session=True)
    assert said == b"T\n"
