"""Marks keep the next owner from adding a change twice, and suppress nothing else."""

from __future__ import annotations

import pytest

from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.cluster import BRIEF_S, RETRY_S
from holdfast.buildbot.separate.marks import IDLE_POLLS_MAX

from .services import FragilePoller, Listener, Pause, Poller, add, call, raising, store
from .surroundings import no_leader, no_quota, no_session, other_cluster
from .world import RIVAL


def inherit(world, *revisions):
    """Interrupts a poll after its changes. The master is its own next owner."""
    world.poll(*map(add, revisions), store("refused"), call(world.lose_claim))
    assert (world.source.activations, world.marks) == (2, list(revisions))


def test_each_mark_suppresses_one_repetition(world):
    world.start()
    inherit(world, "a", "a")
    world.poll(add("a"), add("a"), add("a"), add("b"))
    assert (world.changes, world.marks) == (["a", "a", "a", "b"], [])
    assert world.log.count("the last owner has already added") == 1


def test_change_that_a_complete_poll_has_added_may_be_added_again(world):
    world.start()
    world.network.fail("DeleteState", times=1)
    world.poll(add("a"))
    assert world.marks == ["a"]
    world.network.fail("DeleteState", times=1)
    world.poll(add("a"))
    assert (world.changes, world.marks) == (["a", "a"], ["a"])
    world.poll()
    assert world.marks == []


def test_inherited_marks_outlast_a_few_polls_that_find_nothing(world):
    world.start()
    inherit(world, "a")
    for _ in range(IDLE_POLLS_MAX - 1):
        world.poll()
    assert world.marks == ["a"]
    world.poll()
    assert world.marks == []


@pytest.mark.parametrize(
    ("steps", "marks"),
    [([], ["a"]), ([store(1)], []), ([add("a")], [])],
    ids=["at once", "after its state", "after a change"],
)
def test_failing_polls_keep_inherited_marks_unless_they_make_progress(world, steps, marks):
    world.start(FragilePoller())
    inherit(world, "a")
    for _ in range(1 if steps else IDLE_POLLS_MAX):
        world.poll(*steps, raising())
    assert world.marks == marks
    assert set(world.log.take_errors()) == {ValueError}


@pytest.mark.parametrize("error", [no_leader, no_session])
def test_next_change_waits_until_the_last_one_is_marked(world, error):
    world.start(Poller(has_state=False))
    world.network.fail("SetState", '"a"', error, times=1)
    world.poll(add("a"), add("b"), rest := Pause())
    assert world.changes == ["a"]
    world.wait(RETRY_S)
    assert world.marks == ["a", "b"]
    rest.end()


def test_full_cluster_stops_no_poll(world):
    world.start()
    world.network.fail("SetState", '"a"', no_quota)
    world.poll(add("a"), add("b"))
    assert world.changes == ["a", "b"]
    assert world.log.count("change is not marked") == 1


def test_owner_that_was_replaced_unawares_adds_one_change_at_most(world):
    source = world.start()
    world.rival_claims()
    world.take_claim_away()
    assert world.poll(add("a"), add("b")) == [ClaimLost, ClaimLost]
    assert (world.changes, world.marks, world.owner, source.active) == (["a"], [], RIVAL, False)


def test_listener_adds_nothing_more_once_its_cluster_is_replaced(world):
    world.start(Listener())
    world.network.fail("SetState", '"a"', other_cluster)
    assert world.poll(add("a"), add("b")) == [ClaimLost, ClaimLost]
    assert world.changes == ["a"]


def test_poll_does_not_start_without_the_marks(world):
    source = world.start()
    world.network.fail("ListState")
    world.poll()
    assert source.polls == 0


def test_changes_of_an_activation_leave_no_marks(world):
    source = Listener()
    source.at_activation += [add("a"), store(1)]
    world.start(source)
    assert (world.changes, world.seen, world.marks) == (["a"], 1, [])


@pytest.mark.parametrize(("has_state", "marks"), [(True, ["a"]), (False, [])])
def test_listener_with_state_has_marks_until_it_stores_its_progress(world, has_state, marks):
    world.start(Listener(has_state=has_state))
    world.poll(add("a"))
    assert (world.changes, world.marks) == (["a"], marks)
    world.poll(store(1))
    assert (world.seen, world.marks) == (1, [])


def test_poller_keeps_its_marks_when_it_stores_the_state_of_another_source(world):
    world.configure(world.start(), other := Poller("other"))
    world.poll(add("a"), call(store(1), other), rest := Pause())
    assert (world.stored("other", "Poller"), world.marks) == ({"seen": 1}, ["a"])
    rest.end()


@pytest.mark.parametrize(("is_lost", "changes"), [(False, ["a", "b"]), (True, ["b"])])
def test_listener_waits_for_the_marks_while_it_has_its_claim(world, is_lost, changes):
    world.start(Listener())
    world.network.fail("ListState", times=1)
    world.poll(add("a"))
    assert world.changes == []
    if is_lost:
        world.lose_claim()
    world.wait(BRIEF_S)
    world.poll(add("b"))
    assert world.changes == changes


def test_activation_that_cannot_read_the_marks_stores_no_progress(world):
    source = Listener()
    source.at_activation += [lambda _: add("a")(source).addErrback(lambda _: None), store(1)]
    world.network.fail("ListState", times=1)
    world.start(source)
    assert (world.changes, world.seen, source.activations) == ([], None, 2)


@pytest.mark.parametrize(("kind", "changes"), [(Listener, ["a", "b"]), (Poller, ["a"])])
def test_sites_time_out_before_a_mark_breaks_a_poll_but_no_listener(world, kind, changes):
    world.start(kind())
    world.network.fail("SetState", '"a"')
    world.poll(lambda source: add("a")(source).addTimeout(RETRY_S / 2, world.reactor), add("b"))
    world.wait(RETRY_S)
    assert world.changes == changes
