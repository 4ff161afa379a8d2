"""A lock object is used like ``threading.Lock``, and each turn holds the cluster's lock."""

# guarantee: lost-locks-are-reported

from __future__ import annotations

import pickle
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast import Client, LeaseLost, LockTaken, NotApplied
from holdfast._engine import loop
from holdfast._engine.promise import Promise
from holdfast.lease import Loss
from tests.support.cluster import wait_until
from tests.support.fork import in_child
from tests.support.scale import HANG, NEVER, scale
from tests.support.threads import begin
from tests.system.base.test_lock_ends import expire


@pytest.fixture
def lock(client):
    return client.locks.lock("job", ttl=NEVER)


def test_threads_and_objects_take_turns(client, lock):
    inside, tokens, rounds = [], [], scale(200, 3)

    def work(own):
        for _ in range(rounds):
            with own as entered:
                inside.append(entered.fence.token)
                assert inside == [holder.token for holder in client.locks.get("job").holders]
                tokens.append(inside.pop())

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(work, [lock, lock, client.locks.lock("job")]))
    assert tokens == sorted(set(tokens))
    assert len(tokens) == 3 * rounds
    assert client.locks.get("job") is None


def test_acquire_and_release_as_with_threading(client, lock):
    other = client.locks.lock("job", wait=0.01)
    assert lock.acquire(timeout=0)
    assert (lock.locked(), lock.is_live, other.locked()) == (True, True, False)
    for one in (lock, other):
        assert not one.acquire(False)
        assert not one.acquire(timeout=0.01)
    assert not other.acquire()
    with pytest.raises(LockTaken), other:
        pytest.fail("the block ran")
    assert client.locks.get("job").waiting == ()
    with ThreadPoolExecutor(1) as threads:
        threads.submit(lock.release).result()
    assert (lock.locked(), lock.is_live) == (False, False)
    for misuse in (lock.release, lambda: lock.fence):
        with pytest.raises(RuntimeError, match="not acquired"):
            misuse()
    with pytest.raises(LeaseLost, match="not acquired"):
        lock.check()
    for arguments in ((False, 1), (True, -2)):
        with pytest.raises(ValueError, match="timeout"):
            lock.acquire(*arguments)
    assert other.acquire(blocking=False)


def test_lost_turn_raises_and_the_next_one_works(client, lock):
    told = []
    with lock:
        lock.on_lost(told.append)  # a release is not a loss
    lock.acquire()
    lease = lock._lease.lease.id
    expire(lock)
    client.masters.close_lease(lease)
    # The cluster would grant the lock, but the holder may still be running.
    assert not lock.acquire(blocking=False)
    with pytest.raises(LeaseLost, match="lock 'job' is lost"):
        lock.release()
    with lock:
        lock.on_lost(told.append)
        expire(lock)
        wait_until(lambda: told, "it was told")
        assert (lock.locked(), lock.is_live) == (True, False)
    assert told == [Loss.EXPIRED]


def test_failed_acquire_leaves_the_object_free():
    with socket.socket() as deaf:
        deaf.bind(("127.0.0.1", 0))
        lock = Client(f"127.0.0.1:{deaf.getsockname()[1]}", deadline=0.01).locks.lock("job")
        for _ in range(2):
            with pytest.raises(NotApplied):
                lock.acquire(blocking=False)


def test_interrupt_between_the_grant_and_the_caller_frees(client, lock, monkeypatch):
    result = Promise.result

    def interrupted(promise):
        granted = result(promise)
        if loop.is_current():
            return granted
        raise KeyboardInterrupt

    for acquire in (lock.acquire, lock.__enter__, lambda: client.locks.hold("job", ttl=NEVER)):
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
            patch.setattr(Promise, "result", interrupted)
            acquire()
    assert lock.acquire(timeout=HANG)


def test_copy_in_another_process_is_another_holder(client, lock):
    def check():
        assert not lock.locked()
        assert not lock.acquire(blocking=False)
        with pytest.raises(LeaseLost, match="belongs to the parent"):
            lock.release()

    with lock:
        assert in_child(check) == 0
        assert not pickle.loads(pickle.dumps(lock)).acquire(blocking=False)
        assert client.locks.get("job").holders[0].token == lock.fence.token


@pytest.mark.parametrize("options", [{"shared": True}, {"slots": 2}, {"capacity": 2}, {}])
def test_taking_turns_on_a_lock_with_room_warns_once(client, caplog, options):
    with client.locks.lock("job", **options) as lock:
        for _ in range(2):
            assert not begin(lock.acquire, timeout=0.01).result(HANG)
    warnings = [message for message in caplog.messages if "take turns" in message]
    assert len(warnings) == len(options)
    assert all(f"hold({option}=" in warnings[0] for option in options)


@pytest.mark.parametrize("way", ["same object", "other object", "hold"])
def test_thread_that_waits_for_itself_is_warned(client, lock, caplog, way):
    def release_when_warned():
        try:
            wait_until(lambda: "which it already holds" in caplog.text, "it is warned")
        finally:
            lock.release()

    lock.acquire()
    assert not lock.acquire(blocking=False)
    assert not begin(lock.acquire, timeout=0.01).result(HANG)
    assert "already holds" not in caplog.text
    releasing = begin(release_when_warned)
    if way == "hold":
        client.locks.hold("job")
    else:
        (lock if way == "same object" else client.locks.lock("job")).acquire()
    releasing.result(HANG)
