"""No block runs under a lock or lease that it has lost, and no lock or lease leaks."""

# guarantee: lost-locks-are-reported

from __future__ import annotations

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast import LeaseLost
from holdfast._engine import task
from holdfast.instance import Instance
from holdfast.lease import LeaseHolder, Loss
from tests.support.cluster import wait_until
from tests.support.fork import in_child
from tests.support.scale import HANG, NEVER


@pytest.fixture(params=["lock", "lease"])
def held(request, client):
    if request.param == "lock":
        return client.locks.hold("job", ttl=NEVER)
    return client.hold_lease("one", Instance.random(), NEVER)


def expire(held):
    """Simulates a process that was paused for the TTL and has not checked the clock since."""
    held._lease.life._ends = (0.0, None)


def catch(held):
    with pytest.raises(LeaseLost):
        held.check()


def is_free(client):
    return not client.locks.list_locks() and not any(
        master.lease_id for master in client.masters.list_masters()
    )


def test_block_is_entered_once(client, held):
    with held:
        with ThreadPoolExecutor(1) as threads, pytest.raises(RuntimeError, match="already in a"):
            threads.submit(held.__enter__).result()
        assert held.is_live
    assert is_free(client)
    with pytest.raises(LeaseLost, match="has released it"), held:
        pytest.fail("the block ran")


def test_release_inside_the_block_is_no_loss(client, caplog):
    with client.locks.hold("job") as lock, client.hold_lease("m", Instance.random(), 60) as lease:
        with lease.owning(client.changesources.find_id("repo")) as fence:
            lease.release(fence)
        with lease.owning(fence.changesource_id):
            lease.close()
        lock.release()
    assert not caplog.records


def test_unseen_loss_is_logged_at_once_and_raised_at_the_end(held, caplog):
    held.__enter__()
    expire(held)
    wait_until(lambda: "is lost: it was not renewed in time" in caplog.text, "it is logged")
    with pytest.raises(LeaseLost, match="not renewed in time"):
        held.__exit__(None, None, None)
    assert len(caplog.records) == 1


@pytest.mark.parametrize(
    "see",
    [
        lambda held: held.is_live,
        lambda held: held.wait_lost(),
        lambda held: held.on_lost(id),
        catch,
    ],
    ids=["is_live", "wait_lost", "on_lost", "check"],
)
def test_seen_loss_is_not_raised(held, see):
    with held:
        expire(held)
        see(held)
    assert not held.is_live


def test_look_before_the_loss_does_not_count(held):
    held.__enter__()
    assert held.is_live
    assert held.wait_lost(0) is None
    expire(held)
    with pytest.raises(LeaseLost):
        held.__exit__(None, None, None)


@pytest.mark.parametrize("is_failing", [False, True])
@pytest.mark.parametrize("by_cluster", [False, True])
def test_loss_does_not_replace_another_exception(client, held, by_cluster, is_failing):
    def block():
        with held:
            if by_cluster:  # only the release detects this
                client.masters.close_lease(held._lease.lease.id)
            else:
                expire(held)
            if is_failing:
                raise KeyError

    with pytest.raises(KeyError if is_failing else LeaseLost):
        block()


def test_owning_block_is_not_shared_and_reports_a_loss(client, caplog):
    source = client.changesources.find_id("repo")
    lease = client.hold_lease("one", Instance.random(), NEVER)
    with lease.owning(source) as fence:
        with pytest.raises(RuntimeError, match="already in an"), lease.owning(source):
            pytest.fail("the block ran")
        assert client.changesources.release(fence)
    assert "ended before its block did" in caplog.text
    with pytest.raises(LeaseLost), lease.owning(source):
        expire(lease)


@pytest.mark.parametrize("is_in_use", [False, True])
def test_interrupt_as_the_block_begins_frees_unless_another_has_begun(held, monkeypatch, is_in_use):
    def interrupted():
        raise KeyboardInterrupt

    if is_in_use:
        held.__enter__()
    monkeypatch.setattr(held._lease, "check", interrupted)
    with pytest.raises(KeyboardInterrupt), held:
        pytest.fail("the block ran")
    assert held.is_live == is_in_use


def test_interrupt_as_the_block_ends_still_frees(client, held, monkeypatch):
    def interrupted(_):
        raise KeyboardInterrupt

    monkeypatch.setattr(held._blocks, "leave", interrupted)
    with pytest.raises(KeyboardInterrupt), held:
        pass
    wait_until(lambda: is_free(client), "it is freed")


def test_close_marks_lost_and_then_frees(client, held):
    told = []
    held.on_lost(told.append)
    client.close()
    assert not held.is_live
    assert is_free(client)
    wait_until(lambda: told == [Loss.CLOSED], "it was told")


def test_close_ends_a_wait_and_leaves_others_alone(cluster, client, namespace):
    with cluster.client(namespace=namespace) as other, ThreadPoolExecutor(3) as threads:
        lock, shared = other.locks.hold("job"), client.locks.lock("job", ttl=NEVER)
        # Open the lease as the Buildbot plug-in does, which ends the lease itself.
        own = task.start(LeaseHolder.open(client.context, "m", Instance.random(), NEVER, 0.0))
        waiting = [threads.submit(shared.acquire) for _ in range(2)]
        waiting.append(threads.submit(client.locks.hold, "job", ttl=NEVER))
        wait_until(lambda: len(shared._core._queue.places) == 2, "two wait for the object")
        wait_until(lambda: len(other.locks.get("job").waiting) == 2 and own.done(), "all wait")
        with other.in_namespace(f"{namespace}-2") as derived:
            elsewhere = derived.locks.hold("job")
        assert not elsewhere.is_live
        client.close()
        for one in waiting:
            with pytest.raises(LeaseLost, match="its client was closed"):
                one.result(HANG)
        assert other.locks.get("job").waiting == ()
        assert lock.is_live
        assert task.start(own.result().close()).result(HANG) == 0


def test_forked_child_frees_nothing(client, held):
    def check():
        client.close()
        with pytest.raises(LeaseLost, match="belongs to the parent"):
            held.__exit__(None, None, None)

    with held:
        assert in_child(check) == 0
        assert not is_free(client)


def test_exit_frees_in_silence_after_the_last_thread(cluster, client, namespace):
    program = """if True:
        import os, sys, threading, time
        from holdfast import Client
        from holdfast.instance import Instance
        client = Client(sys.argv[1], namespace=sys.argv[2], deadline=60)
        client.hold_lease("one", Instance.random(), 600)
        lock = client.locks.hold("job", ttl=600)
        lock.on_lost(lambda _: os._exit(1))
        threading.Thread(target=lambda: client.locks.hold("job", ttl=600), daemon=True).start()
        inside = threading.Semaphore(0)

        def work(enter):
            enter()
            inside.release()
            threading.Event().wait()

        for enter in (
            client.locks.hold("entered", ttl=600).__enter__,
            client.locks.lock("acquired", ttl=600).acquire,
            lambda: client.locks.hold("held", ttl=600),
        ):
            threading.Thread(target=work, args=[enter], daemon=True).start()
            inside.acquire()

        def last():
            threading.main_thread().join()
            while not client.locks.get("job").waiting:
                time.sleep(0.01)
            print(lock.is_live)

        threading.Thread(target=last).start()
    """
    command = [sys.executable, "-c", program, cluster.text, namespace]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=HANG)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "True\n", "")
    wait_until(lambda: client.locks.get("job") is None, "the lock is freed")
    wait_until(lambda: not client.masters.list_masters()[0].lease_id, "the lease is freed")
    # Daemon threads were still running under these locks.
    assert [lock.name for lock in client.locks.list_locks()] == ["acquired", "entered", "held"]


# guarantee: lost-locks-are-reported
@pytest.mark.parametrize("is_renewed", [False, True])
def test_holder_learns_of_a_release_by_its_fence(cluster, namespace, client, is_renewed):
    lock, neighbour = (client.locks.hold("job", slots=2, ttl=NEVER) for _ in range(2))
    with pytest.raises(LeaseLost, match="released it by its fence"), lock:  # noqa: PT012
        with cluster.client(namespace=namespace) as other:
            assert other.locks.release(lock.fence)
        if is_renewed:
            lock._lease.renew_every(NEVER)
            wait_until(lambda: lock._lease.life.loss() == Loss.ENDED, "it has learnt of it")
    if is_renewed:
        client.masters.keep_alive(lock._lease.lease.id)
    neighbour.release()


def test_block_may_release_its_own_fence(client):
    with client.locks.hold("job", ttl=NEVER) as lock:
        assert client.locks.release(lock.fence)
    assert is_free(client)


def test_new_label_does_not_take_a_released_lock_again(client):
    lock = client.locks.hold("job", ttl=NEVER)
    client.locks.release(lock.fence)
    with pytest.raises(LeaseLost, match="released it by its fence"):
        task.start(lock._core.relabel("new")).result(HANG)
    assert is_free(client)
