"""Transactions of one store that touch the same variables run one at a time."""

from __future__ import annotations

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast.stm import queue
from holdfast.stm.queue import Permit, Queue, Touch
from tests.support.cluster import wait_until
from tests.support.fork import start_child
from tests.support.scale import HANG, bound

READS, WRITES = Touch.READS, Touch.WRITES


@pytest.fixture(autouse=True)
def _long_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes permits come in order, however long they take."""
    monkeypatch.setattr(queue, "WAIT_SECONDS_MAX", HANG)


def taken(permit: Permit | None) -> Permit:
    assert permit is not None
    return permit


def wait_until_queued(queue: Queue, count: int) -> None:
    wait_until(lambda: len(queue._places) >= count, f"{count} wait in the queue")


def test_readers_share_a_place_and_writers_do_not() -> None:
    places = Queue()
    one = taken(places.take({b"1": READS, b"2": WRITES}))
    two = taken(places.take({b"1": READS, b"3": WRITES}))
    assert not one.has_waited
    assert not two.has_waited
    assert one.covers({b"1": READS, b"2": READS})
    assert not one.covers({b"1": WRITES})
    assert not one.covers({b"3": READS})
    with ThreadPoolExecutor() as threads:
        writer = threads.submit(places.take, {b"1": WRITES})
        wait_until_queued(places, 3)
        # A reader does not overtake.
        reader = threads.submit(places.take, {b"1": READS})
        wait_until_queued(places, 4)
        places.give_back(one)
        assert not writer.done()
        places.give_back(two)
        third = taken(writer.result(HANG))
        assert third.has_waited
        assert not reader.done()
        places.give_back(third)
        places.give_back(taken(reader.result(HANG)))
    assert not places._places, "nobody is left in the queue"


def test_a_run_that_finds_a_writer_is_queued() -> None:
    places = Queue()
    assert places.join(b"1") is None, "nobody is there"
    reader = taken(places.take({b"1": READS}))
    assert places.join(b"1") is None, "nobody writes"
    places.give_back(reader)
    writer = taken(places.take({b"1": WRITES}))
    with ThreadPoolExecutor() as threads:
        joining = threads.submit(places.join, b"1")
        wait_until_queued(places, 2)
        assert not joining.done()
        places.give_back(writer)
        permit = taken(joining.result(HANG))
    assert permit.covers({b"1": WRITES})
    places.give_back(permit)
    assert not places._places


def test_a_long_wait_ends_without_a_permit(monkeypatch: pytest.MonkeyPatch) -> None:
    places = Queue()
    first = taken(places.take({b"1": WRITES}))
    begun = time.monotonic()
    assert places.take({b"1": WRITES}, 0.01) is None
    assert time.monotonic() - begun < bound(1.0)
    monkeypatch.setattr(queue, "WAIT_SECONDS_MAX", 0.2)
    begun = time.monotonic()
    assert places.take({b"0": WRITES, b"1": READS}) is None
    assert time.monotonic() - begun >= queue.WAIT_SECONDS_MAX
    places.give_back(first)
    assert not places._places


# Threads that wait in the queue are not in the child.
# guarantee: fork-and-signal-safety
def test_forks_child_begins_with_empty_lines() -> None:
    places = Queue()
    permit = taken(places.take({b"1": WRITES}))

    def take() -> None:
        assert not taken(places.take({b"1": WRITES})).has_waited

    pid = start_child(take)
    places.give_back(permit)
    assert os.waitpid(pid, 0)[1] == 0


def test_interrupted_wait_leaves_the_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    places = Queue()
    first = taken(places.take({b"1": WRITES}))

    def interrupt(*_: object) -> bool:
        raise KeyboardInterrupt

    with monkeypatch.context() as patched:
        patched.setattr(queue, "_is_first", interrupt)
        with pytest.raises(KeyboardInterrupt):
            places.take({b"1": WRITES, b"2": WRITES})
    places.give_back(first)
    assert not places._places


# Ctrl-C may arrive before the permit is released.
# guarantee: fork-and-signal-safety
def test_permit_that_nobody_has_holds_nobody_up() -> None:
    places = Queue()
    places.take({b"1": WRITES})
    assert not taken(places.take({b"1": WRITES})).has_waited


def test_any_number_of_overlapping_permits_all_come_to_go() -> None:
    places = Queue()
    inside = {b"a": 0, b"b": 0, b"c": 0}
    lock = threading.Lock()

    def run(number: int) -> None:
        keys = sorted(inside)
        for round_ in range(200):
            touched = {keys[(number + round_) % 3]: WRITES, keys[(number * round_) % 3]: WRITES}
            permit = taken(places.take(touched))
            with lock:
                for key in touched:
                    inside[key] += 1
                    assert inside[key] == 1
            time.sleep(0)  # lets the other threads run meanwhile
            with lock:
                for key in touched:
                    inside[key] -= 1
            places.give_back(permit)

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(run, range(8)))
    assert not places._places
