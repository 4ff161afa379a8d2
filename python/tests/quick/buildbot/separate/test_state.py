"""Where a value is stored, who may write it, and when a poll's state reaches the cluster."""

from __future__ import annotations

import pytest
from twisted.internet import defer

from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.cluster import RETRY_S
from holdfast.buildbot.core.stored import SESSION_SECRET
from holdfast.errors import OtherCluster

from .services import SOURCE, Listener, Pause, Poller, Scheduler, add, call, raising, read, store
from .surroundings import no_leader, no_quota, no_session, other_cluster
from .values import Value

LONG_NAME = "n" * 300
"""Buildbot shortens it for its table of objects."""


def test_only_state_that_refers_to_local_rows_stays_in_the_database(world):
    world.start(schedulers=[Scheduler()])
    is_shared = {
        ("scheduler", "site.Scheduler", "key"): False,
        ("scheduler", "ReconfigurableBaseScheduler", "key"): False,
        ("removed", "Scheduler", "lastCodebases"): False,
        ("scheduler", "Step", "key"): True,
        ("other", "Scheduler", "key"): True,
        (SOURCE, "Poller", "lastCodebases"): True,
    }
    for names, expected in is_shared.items():
        value = Value(world, *names)
        assert (value.create(lambda: 1), value.set(2), value.get(), value.copy) == (1, 2, 2, 2)
        assert value.shared == (2 if expected else None), names


def test_session_secret_that_was_shared_is_replaced_once_and_stays_in_the_database(world):
    secret, offers = Value(world, *SESSION_SECRET), ["later", "own"]
    secret.copy = secret.shared = "shared"
    world.configure()
    assert secret.create(offers.pop) == "own"
    world.configure(has_plugin=False), world.configure()
    assert (secret.create(offers.pop), secret.shared) == ("own", "shared")


def test_standby_shares_the_session_secret_which_is_replaced_when_the_setting_goes(world):
    secret = Value(world, *SESSION_SECRET)
    world.configure()
    secret.create(lambda: "first")
    world.master.db.state._has_standby = True
    assert (secret.create(raising()), secret.shared) == ("first", "first")
    world.configure(has_plugin=False), world.configure()
    assert (secret.create(lambda: "second"), secret.shared) == ("second", "first")


@pytest.mark.parametrize("key", ["notify_events", "missing_workers"])
def test_bots_with_one_nickname_keep_their_channels_apart(world, key):
    world.configure()
    value = Value(world, "buildbot", "buildbot.reporters.irc.IrcStatusBot", key)
    value.shared = ["#theirs"]
    assert (value.get(None), value.set(["#mine"]), value.shared) == (None, ["#mine"], ["#theirs"])


def test_id_without_an_object_works_as_in_buildbot(world):
    world.configure()
    value = Value(world)
    value.id = 999
    assert (value.create(lambda: 1), value.set(2), value.get()) == (1, 2, 2)


def test_missing_value_needs_a_default(world):
    world.configure()
    assert Value(world).get("default") == "default"
    with pytest.raises(KeyError):
        Value(world).get()


def test_value_is_created_once_for_all_masters(world):
    def lose_the_race():
        value.shared = "theirs"
        return "mine"

    world.configure()
    value = Value(world)
    assert (value.create(lose_the_race), value.copy) == ("theirs", "theirs")
    assert value.create(raising()) == "theirs"


def test_stored_none_counts_as_missing_but_is_not_replaced(world):
    world.configure()
    value, offers = Value(world), [1]
    value.shared = None
    assert (value.create(offers.pop), offers) == (None, [])


@pytest.mark.parametrize("name", [SOURCE, LONG_NAME], ids=["short", "long"])
def test_only_the_owner_writes_the_state_of_a_change_source(world, name):
    world.start(Poller(name), share=[name])
    value = Value(world, name, "Poller")
    value.set(1)
    world.stop_cleanly()
    world.wait(1)
    with pytest.raises(ClaimLost):
        value.set(2)
    assert value.get() == 1


def test_fence_refuses_the_state_of_an_owner_that_was_replaced_unawares(world):
    source = world.start()
    world.rival_claims()
    world.poll(store(1), call(world.take_claim_away))
    assert (world.seen, source.active) == (None, False)
    assert not world.log.count("is not stored")


def test_code_of_an_earlier_claim_cannot_write_under_the_next_one(world):
    async def store_later(source):
        await late
        await source.setState("seen", "stale")

    late, storing = Pause(), []
    source = world.start()
    world.poll(lambda source: storing.append(defer.ensureDeferred(store_later(source))))
    world.lose_claim()
    world.settle()
    assert source.activations == 2
    late.end()
    with pytest.raises(ClaimLost):
        world.result(storing[0])


def test_poll_writes_the_state_of_another_source_only_under_that_claim(world):
    world.rival_claims()
    world.configure(world.start(Poller("mine")), theirs := Poller())
    assert world.poll(call(store(1), theirs)) == [ClaimLost]


def test_refusal_of_shared_state_is_not_reported_as_a_lost_claim(world):
    world.configure()
    world.network.fail("SetState", error=other_cluster)
    with pytest.raises(OtherCluster):
        Value(world).set(1)


def test_state_of_a_poll_is_written_when_the_poll_ends(world):
    world.start()
    pull = Value(world, "pull request")
    store_pull = call(world.master.db.state.setState, pull.id, pull.key, 2)
    outcomes = world.poll(store(1), read, store_pull, rest := Pause())
    assert outcomes[1] == 1
    assert (world.seen, pull.shared) == (None, None)
    rest.end()
    world.settle()
    assert (world.seen, pull.shared) == (1, 2)


@pytest.mark.parametrize(
    ("error", "seen", "marks"), [(no_leader, 1, []), (no_session, 1, []), (no_quota, None, ["a"])]
)
def test_marks_stay_until_the_state_of_their_poll_is_written(world, error, seen, marks):
    world.start()
    world.network.fail("SetState", "seen", error, times=1)
    world.poll(add("a"), store(1))
    assert world.marks == ["a"]
    world.wait(RETRY_S)
    assert (world.seen, world.marks) == (seen, marks)


@pytest.mark.parametrize(
    ("reached", "seen", "marks"), [({"main": 2}, {"main": 2, "next": 1}, ["a"]), (2, 2, [])]
)
def test_poll_that_is_stopped_early_keeps_the_other_branches(world, reached, seen, marks):
    world.start()
    world.poll(store({"deleted": 1}), store({"main": 1, "next": 1}))
    world.poll(add("a"), rest := Pause(), store(reached))
    world.begin(world.configuring())
    rest.end()
    world.settle()
    assert (world.seen, world.marks) == (seen, marks)


def test_listener_keeps_inherited_marks_until_it_has_found_a_change(world):
    world.start(Listener())
    world.poll(add("a"))
    world.lose_claim()
    world.settle()
    world.poll(store(0), add("a"))
    assert world.changes == ["a"]
