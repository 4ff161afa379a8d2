"""Commits of values, conditional deletes and lists with a prefix, in each flavour."""

# guarantee: state-commits

from __future__ import annotations

import math

import pytest

from holdfast import BadRequest, LimitReached, OtherCluster
from holdfast.commit import COMMIT_BYTES_MAX, FailedExpectation, Step
from holdfast.state import VALUE_BYTES_MAX, JsonItem
from tests.support.cluster import run_cluster, wait_until_disconnected
from tests.support.flavours import got, in_flavours
from tests.support.scale import HANG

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
