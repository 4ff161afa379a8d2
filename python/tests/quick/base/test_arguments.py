"""Type errors name the wrong type, a time-out of 0 tries once, and a used client pickles."""

from __future__ import annotations

import asyncio
import contextlib
import math
import pickle
import sqlite3

import pytest

from holdfast import Client, NotApplied, aio, stm
from holdfast.transfer import ObjectRow
from tests.support.scale import HANG


@pytest.mark.parametrize(
    ("call", "said"),
    [
        (lambda c: c.state.set(1, "k", "v"), "value is of type str; it must be bytes; encode text"),
        (lambda c: c.state.set(1, "k", {"a": 1}), r"dict; .* JSON values, use state\.object\("),
        (lambda c: c.state.create(1, "k", 17), r"int; .* JSON values, use state\.object\("),
        (lambda c: c.state.set(1, "k", None), "value is None; it must be bytes"),
        (lambda c: c.state.set(1, "k", b"", fence=7), "fence is of type int; it must be the fence"),
        (lambda c: c.state.get("job", "k"), "object_id is of type str; it must be int"),
        (lambda c: c.state.get(1, 2), "name is of type int; it must be str"),
        (lambda c: c.state.add(1, "k", 0.5), "number is of type float; it must be int"),
        (lambda c: c.state.get_many(1, "ab"), "names is of type str; it must be a list of str"),
        (lambda c: c.state.get_many(1, ["a", 1]), "names is of type list with an item of type int"),
        (lambda c: c.masters.find_id(1), "name is of type int; it must be str"),
        (lambda c: c.changesources.get("a"), "changesource_id is of type str; it must be int"),
        (lambda c: c.watch(from_revision="1"), "from_revision is of type str; it must be int"),
        (lambda c: c.locks.lock("a", slots=2.0), "slots is of type float; it must be int or a"),
        (lambda c: c.locks.get(1), "name is of type int; it must be str"),
        (lambda c: stm.Store(c).set("k", 1), "value for 'k' is of type int; it must be a copy"),
        (lambda c: stm.Store(c).with_fence(c), "fence is of type Client; it must be the fence"),
        (lambda c: stm.Store(c).transact(id, timeout="1"), "timeout is of type str; it must be a"),
        (lambda _: asyncio.run(aio.Client().state.get(1, 2)), "name is of type int"),
        (lambda _: Client(7480), "endpoints is of type int; it must be str or a list of str"),
        (lambda _: Client(("host", 7480)), "endpoints is of type tuple with an item of type int"),
        (lambda _: Client(deadline=None), "deadline is None; it must be a number of seconds"),
    ],
)
def test_wrong_type_is_named(client, call, said):
    with pytest.raises(TypeError, match=said):
        call(client)


def test_type_error_of_the_program_stays(client, object_id):
    with pytest.raises(TypeError, match="has no len"):
        client.state.update(object_id, "absent", len)


@pytest.mark.parametrize("deadline", [0, -1, math.nan])
def test_deadline_that_no_call_can_meet_is_refused(deadline):
    with pytest.raises(ValueError, match=f"deadline is {deadline}"):
        Client(deadline=deadline)


@pytest.mark.parametrize("seconds", [math.inf, -1])
def test_time_that_no_request_can_carry_is_named(client, object_id, seconds):
    with pytest.raises(ValueError, match=f"ttl is {seconds}; it must be a finite number"):
        client.state.create_exclusive(object_id, "k", bytes, ttl=seconds)


@pytest.mark.parametrize("seconds", [math.inf, 10**400], ids=["inf", "huge"])
def test_endless_times_work(cluster, namespace, seconds):
    with Client(cluster.text, namespace=namespace, deadline=seconds) as client:
        store = stm.Store(client, budget=seconds)
        store.transact(lambda run: run.put("k", 1), timeout=seconds)
        assert store.usevar("k").value == 1
        object_id = client.state.get_object_id("name", "Test")
        assert client.state.create_exclusive(object_id, "k", lambda _: b"1", wait=seconds).created


@pytest.mark.parametrize("timeout", [0, -1])
def test_transaction_without_time_tries_once(client, timeout):
    store, runs = stm.Store(client, budget=HANG), []
    store.transact(lambda run: run.put("k", run.get("k", 0) + 1), timeout=timeout)
    with pytest.raises(stm.BusyRetry, match="waiting for a change"):
        store.transact(lambda run: run.get("k") and run.retry(), timeout=timeout)

    def lose(run):
        runs.append(run.get("k"))
        stm.Store(client, budget=HANG).transact(lambda other: other.put("k", 7))
        run.put("k", 8)

    with pytest.raises(stm.ConcurrentUpdate):
        store.transact(lose, timeout=timeout)
    assert runs == [1]


def test_creation_without_a_wait_asks_once(client, object_id):
    def create(_):
        with pytest.raises(NotApplied, match="still creating"):
            client.state.create_exclusive(object_id, "k", lambda _: b"second", wait=0)
        return b"first"

    assert client.state.create_exclusive(object_id, "k", create, ttl=HANG, wait=0).created
    assert client.state.create_exclusive(object_id, "k", create, wait=0).value == b"first"


def test_used_clients_and_stores_are_pickled_without_the_token(secured, namespace):
    token = secured.credential.read_text().split('"token"')[1].split('"')[1]
    with Client(secured.direct, credential=secured.credential, namespace=namespace) as client:
        store = stm.Store(client, budget=HANG)
        store.transact(lambda run: run.put("k", 1))
        with client.locks.hold("held", ttl=HANG) as lock:
            pickled = pickle.dumps(store)
            assert token.encode() not in pickled
            copy = pickle.loads(pickled)
            assert copy.transact(lambda run: run.get("k")) == 1
            copy.client.close()
            assert lock.is_live


# SQLite refuses any other thread.
def test_generator_runs_on_the_thread_of_the_caller(client):
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        rows = (ObjectRow(*row) for row in database.execute("SELECT 7, 'name', 'Test'"))
        assert client.state.import_rows(rows) == 1
        client.state.set(7, "key", b"1")
        names = (name for (name,) in database.execute("SELECT 'key'"))
        state = aio.Client(client.engine.endpoints, namespace=client.namespace).state
        assert len(asyncio.run(state.get_many(7, names=names))) == 1
