"""Commits of values, conditional deletes, and lists and deletes by prefix, in each flavour."""

# guarantee: state-commits

from __future__ import annotations

import math
import pickle
from functools import partial

import pytest

from holdfast import (
    Applied,
    BadRequest,
    LimitReached,
    NotApplied,
    NotFound,
    OtherCluster,
    OutcomeUnknown,
    Refused,
    StaleFence,
)
from holdfast._engine import task
from holdfast.commit import COMMIT_BYTES_MAX, FailedExpectation, Step
from holdfast.state import VALUE_BYTES_MAX, JsonItem
from holdfast.transfer import ValueRow
from tests.support.cluster import run_cluster, wait_until_disconnected
from tests.support.flavours import got, in_flavours
from tests.support.scale import HANG, NEVER
from tests.support.threads import begin

A, B = ("a", "A"), ("b", "B")


@in_flavours()
async def test_a_commit_changes_all_or_nothing(own, client, object_id):
    todo = client.state.set(object_id, "todo", b"1").mod_revision
    result = ["ok"]
    steps = [
        Step.delete(A, "todo"),
        Step.expect(A, "todo", todo),
        Step.expect(B, "done", 0),
        Step.put(B, "done", result),
        Step.put_bytes(A, "log", b"\xff"),
    ]
    result.clear()
    with client.state.follow(object_id) as follower:
        assert follower.next(HANG).values == {"todo": b"1"}
        done = await got(own.state.commit(iter(steps)))
        assert (done.committed, done.failed) == (True, [])
        batch = follower.next(HANG)
    assert (batch.revision, batch.values) == (done.revision, {"todo": None, "log": b"\xff"})
    assert await got(own.state.object(*B).get_item("done")) == JsonItem(["ok"], done.revision, None)

    again = await got(own.state.commit([*steps, Step.put(("c", "C"), "key", 1)]))
    assert not again.committed
    assert again.failed == [FailedExpectation(1, 0), FailedExpectation(2, done.revision)]
    assert client.state.find_object_id("c", "C") is None


@in_flavours()
async def test_a_commit_tells_the_sums_of_its_adds(own, client):
    steps = [Step.add(A, "n"), Step.put(A, "text", "x"), Step.add(B, "n", -5), Step.add(B, "0", 0)]
    assert (await got(own.state.commit(steps))).sums == [1, -5, 0]
    assert pickle.loads(pickle.dumps(await got(own.state.commit(steps)))).sums == [2, -10, 0]
    assert (await got(own.state.commit([Step.expect(A, "n", 0), *steps]))).sums == []
    with pytest.raises(Refused) as raised:
        await got(own.state.commit([Step.add(A, "n"), Step.add(A, "text")]))
    assert (raised.value.reason, raised.value.fields["nth"]) == ("NOT_A_NUMBER", "1")
    assert client.state.object(*A).get("n") == 2


def test_a_commit_has_up_to_8_adds(client):
    steps = [Step.add(A, str(nth)) for nth in range(9)]
    with pytest.raises(LimitReached, match="9"):
        client.state.commit(steps)
    assert client.state.commit(steps[:8]).sums == [1] * 8


def test_a_write_that_loses_is_false(client, object_id):
    for write in (
        lambda: client.state.commit([Step.expect(A, "commit", 0), Step.put(A, "commit", 1)]),
        lambda: client.state.create(object_id, "create", b"1"),
        lambda: client.state.set(object_id, "set", b"1", if_revision=0),
    ):
        assert [bool(write()), bool(write())] == [True, False]


def test_a_revision_of_a_replaced_cluster_matches_nothing():
    def fill():
        with cluster.client() as other:
            return other.state.commit([Step.put(A, "key", 1)]).revision

    def delete(revision):
        return client.state.commit([Step.expect(A, "key", revision), Step.delete(A, "key")])

    with run_cluster(1) as cluster, cluster.client() as client:
        fill()
        old = client.state.object(*A).get_item("key").mod_revision
        cluster.replace()
        wait_until_disconnected(client)
        new = fill()
        for _ in range(2):
            with pytest.raises(OtherCluster):
                delete(old)
        assert client.state.object(*A).get_item("key").mod_revision == new
        assert delete(new).committed


def test_a_commit_has_up_to_256_steps(client):
    steps = [Step.put(A, str(nth), nth) for nth in range(257)]
    with pytest.raises(LimitReached, match="257"):
        client.state.commit(steps)
    assert client.state.commit(steps[:256]).committed
    assert client.state.commit([]).committed


def test_a_commit_has_up_to_8_mib(client):
    def steps(excess):
        sizes = [VALUE_BYTES_MAX - len("aAü".encode()) - 1] * 8
        sizes[0] += excess
        return [Step.put_bytes(A, f"ü{nth}", bytes(size)) for nth, size in enumerate(sizes)]

    assert client.state.commit(steps(0)).committed
    for too_large, actual in [(steps(1), COMMIT_BYTES_MAX + 1), (steps(0) * 3, 24 << 20)]:
        with pytest.raises(LimitReached) as raised:
            client.state.commit(too_large)
        error = raised.value
        assert (error.reason, error.fields["actual"]) == ("TRANSACTION_TOO_LARGE", str(actual))


# guarantee: checked-input
@pytest.mark.parametrize(
    ("steps", "kind", "said"),
    [
        (
            lambda: [Step.delete("ab", "k")],
            TypeError,
            r"str; it must be a tuple \(name, class_name",
        ),
        (lambda: [Step.delete(7, "k")], TypeError, "the object is of type int"),
        (lambda: [Step.delete(A, 7)], TypeError, "key is of type int; it must be str"),
        (lambda: [Step.expect(A, "k", None)], TypeError, "revision is None; it must be int"),
        (lambda: [Step.put(A, "k", math.nan)], TypeError, "'k' cannot be written as JSON"),
        (
            lambda: [Step.put_bytes(A, "k", "v")],
            TypeError,
            "value is of type str; it must be bytes",
        ),
        (lambda: [Step.put(A, "k", "v" * VALUE_BYTES_MAX)], BadRequest, "the limit is 1,048,576"),
        (lambda: [Step.put(A, "k", 1, expire="Keep")], TypeError, 'of seconds, or "keep"'),
        (lambda: [Step.add(A, "k", 0.5)], TypeError, "number is of type float; it must be int"),
        (lambda: [Step.add(A, "k", 2**63)], BadRequest, "64 bits at most"),
        (lambda: Step.delete(A, "k"), TypeError, "steps is of type Step; it must be a list"),
        (lambda: ["del a k"], TypeError, "step 0 is of type str"),
        (lambda: [Step.put(A, "k", 1), Step.delete(A, "k")], BadRequest, "same key"),
        (lambda: [Step.put(A, "", 1)], BadRequest, "empty"),
    ],
)
def test_a_bad_step_is_named(client, steps, kind, said):
    with pytest.raises(kind, match=said):
        client.state.commit(steps())
    assert client.state.list_objects() == []


# guarantee: first-writer-wins
@in_flavours()
async def test_a_conditional_delete_spares_a_changed_value(own, client, object_id):
    for delete in (
        lambda revision: own.state.delete(object_id, "key", if_revision=revision),
        lambda revision: own.state.object(*A).delete("key", if_revision=revision),
    ):
        old, new = (client.state.set(object_id, "key", it).mod_revision for it in (b"1", b"2"))
        tries = [await got(delete(revision)) for revision in (old, 0, new, new)]
        assert tries == [False, False, True, False]


def test_a_prefix_holds_on_every_page(client, object_id):
    wanted = [f"b/{nth}" for nth in range(3)]
    # A page ends after 1 MiB of values.
    for key in ["a", "b", *wanted, "b0"]:
        client.state.set(object_id, key, bytes(VALUE_BYTES_MAX if key in wanted else 1))
    assert [item.name for item in client.state.list_state(object_id, prefix="b/")] == wanted
    page = client.state.list_state_page(object_id, "b/1", prefix="b/")
    assert ([item.name for item in page.items], page.more) == (["b/2"], False)


@in_flavours()
async def test_a_delete_by_prefix_tells_its_count(own, client, object_id):
    client.state.commit([Step.put(A, key, 1) for key in ("a", "a/", "a/1", "a0", "b/1")])
    assert await got(own.state.delete_prefix(object_id, "a/")) == 2
    assert [await got(own.state.object(*it).delete_prefix("b")) for it in (A, A, B)] == [1, 0, 0]
    for delete in (partial(own.state.delete_prefix, object_id), own.state.object(*B).delete_prefix):
        with pytest.raises(BadRequest, match="prefix is empty"):
            await got(delete(""))
    assert [item.name for item in client.state.list_state(object_id)] == ["a", "a0"]
    assert client.state.find_object_id(*B) is None


@pytest.fixture
def between_steps(client, object_id, monkeypatch):
    """Fills A with keys `k…` for two steps. Its result takes an action to run between them."""
    for first in (0, 700):
        client.state.import_rows(
            [ValueRow(object_id, f"k{first + n:04}", b"1") for n in range(700)]
        )
    runtime, write = client.engine.runtime, client.engine.runtime.write

    def arrange(action):
        async def writing(call, request, *rest):
            if getattr(request, "up_to_revision", 0):
                await task.wait(begin(action))
            return await write(call, request, *rest)

        monkeypatch.setattr(runtime, "write", writing)

    return arrange


def test_a_delete_by_prefix_spares_what_is_written_meanwhile(client, object_id, between_steps):
    between_steps(lambda: client.state.commit([Step.put(A, key, 2) for key in ("k1399", "knew")]))
    assert client.state.delete_prefix(object_id, "k") == 1399
    assert [item.name for item in client.state.list_state(object_id)] == ["k1399", "knew"]


# guarantee: three-outcomes
@pytest.mark.parametrize("kind", [StaleFence, NotFound, OutcomeUnknown])
def test_a_delete_by_prefix_that_fails_midway_says_so(client, object_id, between_steps, kind):
    def fail():
        raise NotApplied("no node was reached")

    held = client.locks.hold("job", ttl=NEVER)
    remove = partial(client.removal.remove_object, object_id)
    between_steps({StaleFence: held.release, NotFound: remove, OutcomeUnknown: fail}[kind])
    with pytest.raises(kind, match="after 1,024 values were deleted") as raised:
        client.state.with_fence(held.fence).object(*A).delete_prefix("k")
    assert raised.value.applied == Applied.UNKNOWN
    assert kind is OutcomeUnknown or raised.value.fields["deleted"] == "1024"
