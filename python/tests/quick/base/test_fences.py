"""Every write passes under each kind of fence, and changes nothing under a stale one."""

# guarantee: fenced-writes

from __future__ import annotations

from functools import partial

import pytest

from holdfast import SourceRemoved, StaleFence, aio, twisted
from holdfast.changesources import LockFence
from holdfast.client import State
from holdfast.commit import Step
from holdfast.stm import Plan, Store
from holdfast.transfer import ValueRow
from tests.support.scale import NEVER


def changed(copy):
    copy.set(2)
    return copy


def commit_collection(store, key):
    copies = store.using(key)
    changed(copies[key])
    copies.commit()


# Each write gets a key that has the value 1.
VALUES = {
    "set": lambda state, o, key: state.set(o, key, b"2"),
    "set if": lambda state, o, key: state.set(o, key + "+", b"2", if_revision=0),
    "create": lambda state, o, key: state.create(o, key + "+", b"2"),
    "atomic_create": lambda state, o, key: state.atomic_create(o, key + "+", lambda: b"2"),
    "create_exclusive": lambda state, o, key: state.create_exclusive(o, key + "+", lambda _: b"2"),
    "update": lambda state, o, key: state.update(o, key, lambda _: b"2"),
    "add": lambda state, o, key: state.add(o, key),
    "append": lambda state, o, key: state.append(o, key, b"2"),
    "delete": lambda state, o, key: state.delete(o, key),
    "delete_prefix": lambda state, o, key: state.delete_prefix(o, key),
    "import_rows": lambda state, o, key: state.import_rows([ValueRow(o, key + "+", b"2")]),
    "commit": lambda state, _, key: state.commit([Step.put(("a", "A"), key, 2)]),
}
VARIABLES = {
    "usevar": lambda store, key: changed(store.usevar(key)).commit(),
    "using": commit_collection,
    "set": lambda store, key: store.set(key, changed(Store(store.client).usevar(key))),
    "set_values": lambda it, key: Store(it.client).set_values({key: changed(it.usevar(key))}),
    "delete": lambda store, key: store.delete(key),
    "prepare": lambda store, key: store.prepare(Plan().delete(key)).commit(),
    "transact": lambda store, key: store.transact(lambda it: it.put(key, 2)),
}
EXEMPT = """get_object_id find_object_id get get_many list_objects list_objects_page list_state
    list_state_page follow export with_fence with_budget with_writes dump read snapshot
    versions keys listing object"""


@pytest.mark.parametrize("kind", [State, aio.State, twisted.State, Store])
def test_every_method_is_listed_or_exempt(kind):
    methods = {name for name in dir(kind) if not name.startswith("_")}
    assert methods <= {*(VARIABLES if kind is Store else VALUES), *EXEMPT.split()}


@pytest.fixture(params=["claim", "lock"])
def fences(request, client):
    """A stale fence and a live one, of the same name."""
    if request.param == "lock":
        with client.locks.hold("a:b", ttl=NEVER) as held:
            stale = held.fence
        with client.locks.hold("a:b", ttl=NEVER) as held:
            yield stale, LockFence.parse(f"a:b:{held.fence.token}")
        return
    sources, master = client.changesources, client.masters.find_id("one")
    tokens = [sources.set_master(sources.find_id("a:b"), it) for it in (master, None, master)]
    yield [sources.parse_fence(f"a:b:{token}") for token in tokens[::2]]


@pytest.mark.parametrize("write", VALUES)
def test_a_write_of_a_value(client, object_id, fences, write):
    client.state.set(object_id, "key", b"1")
    before = client.state.list_state(object_id)
    stale, live = map(client.state.with_fence, fences)
    with pytest.raises(StaleFence):
        VALUES[write](stale, object_id, "key")
    assert client.state.list_state(object_id) == before
    VALUES[write](live, object_id, "key")
    assert client.state.list_state(object_id) != before


@pytest.mark.parametrize("write", VARIABLES)
def test_a_write_of_a_variable(client, fences, write):
    store = Store(client)
    store.transact(lambda it: it.put("key", 1))
    stale, live = map(store.with_fence, fences)
    with pytest.raises(StaleFence):
        VARIABLES[write](stale, "key")
    assert store.usevar("key").version == 1
    VARIABLES[write](live, "key")
    assert store.usevar("key").value != 1


def test_every_explicit_fence_counts(client, object_id, fences):
    for one, other in (fences, fences[::-1]):
        view, store = client.state.with_fence(one), Store(client).with_fence(one)
        copies = {key: Store(client).with_fence(it).usevar(key) for key, it in zip("ab", fences)}
        writes = [
            partial(view.set, object_id, "key", b"1", fence=other),
            partial(view.with_fence(other).set, object_id, "key", b"1"),
            partial(VARIABLES["transact"], store.with_fence(other), "key"),
            partial(Store(client).set_values, copies),
        ]
        for write in writes:
            with pytest.raises(StaleFence):
                write()
    with pytest.raises(TypeError):
        client.state.with_fence(None)
    live = fences[1]
    assert client.state.with_fence(live).set(object_id, "key", b"1", fence=live).written


def test_parsing_guesses_nothing(client):
    for text in ["", "12", ":12", "a:", "a:-1", f"a:{2**64}"]:
        with pytest.raises(ValueError, match="not a fence"):
            LockFence.parse(text)
    with pytest.raises(StaleFence):
        client.changesources.parse_fence("unknown:1")
    assert client.changesources.list_changesources() == []


def test_parsing_ignores_what_editors_add(client):
    assert LockFence.parse("\ufeff a b:12 \r\n") == LockFence("a b", 12)
    for name, text in [("a", "\ufeff a:12\r\n"), (" a", " a:12")]:
        source = client.changesources.find_id(name)
        assert client.changesources.parse_fence(text).changesource_id == source


def test_a_stale_creator_runs_nothing_but_gets_a_present_value(client, object_id, fences):
    stale, live = map(client.state.with_fence, fences)
    with pytest.raises(StaleFence):
        stale.create_exclusive(object_id, "key", lambda _: 1 / 0, ttl=60)
    assert live.create_exclusive(object_id, "key", lambda _: b"1", ttl=60, wait=0).created
    assert stale.create_exclusive(object_id, "key", lambda _: 1 / 0).value == b"1"


def test_the_fence_of_a_removed_source_is_stale(client, object_id):
    source = client.changesources.find_id("git")
    fence = client.changesources.parse_fence("git:1")
    client.removal.remove_changesource(source)
    views = [
        (VALUES, client.state.with_fence(fence), object_id),
        (VARIABLES, Store(client).with_fence(fence)),
    ]
    Store(client).transact(lambda it: it.put("key", 1))
    for writes, *arguments in views:
        for write in writes.values():
            with pytest.raises(SourceRemoved) as raised:
                write(*arguments, "key")
            assert raised.value.reason == "UNKNOWN_CHANGE_SOURCE"
