"""The master's database has copies of the cluster's state, which never replace a newer value."""

from __future__ import annotations

import pytest

from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.cluster import BRIEF_S, Position
from holdfast.buildbot.core.ownership import REFUSED_S
from holdfast.buildbot.separate import mirror
from holdfast.errors import LimitReached, NotApplied

from .services import SOURCE, read, store
from .surroundings import no_access, no_quota
from .values import Value

WITHOUT = "is used without the cluster"


@pytest.fixture
def value(world):
    """A value of 1, in the cluster and in its copy."""
    world.configure()
    made = Value(world)
    made.set(1)
    return made


def set_offline(world, value, content):
    world.network.fail()
    assert value.set(content) == content
    world.network.mend()


@pytest.mark.parametrize(("theirs", "stands"), [(None, "mine"), ("theirs", "theirs")])
def test_state_from_before_the_plugin_is_used_if_the_cluster_has_none(world, theirs, stands):
    value = Value(world)
    value.copy = "mine"
    if theirs:
        value.shared = theirs
    world.configure()
    assert (value.get(), value.shared, value.copy) == (stands,) * 3
    assert world.log.count("from this database to the cluster") == (theirs is None)


def test_waiting_master_reads_the_state_of_a_source_but_does_not_seed_it(world):
    world.rival_claims()
    world.start()
    value = Value(world, SOURCE, "Poller")
    value.copy = "old"
    assert (value.get(), value.shared) == ("old", None)
    world.network.fail()
    assert value.get() == "old"


def test_owner_seeds_the_state_of_its_source(world):
    Value(world, SOURCE, "Poller", "seen").copy = "old"
    world.start()
    assert world.seen == "old"


def test_value_that_an_operator_has_deleted_stays_deleted(world, value):
    state = world.client.state
    state.delete(state.get_object_id("counter", "Step"), value.key)
    assert (value.get(None), value.shared) == (None, None)


def test_reading_an_unchanged_value_needs_no_database(world, value):
    calls = world.database.count
    assert (value.get(), world.database.count) == (1, calls)


def test_copy_catches_up_after_an_outage_of_the_database(world, value):
    world.database.fail()
    assert value.set(2) == 2
    world.database.mend()
    assert (value.copy, value.get(), value.copy) == (1, 2, 2)
    world.database.fail(error=ValueError)
    with pytest.raises(ValueError, match=r"^$"):
        value.set(3)


def test_changes_during_each_outage_reach_the_cluster_afterwards(world, value):
    for outages in (1, 2):
        world.network.fail(text=value.key)
        assert (value.set(0), value.set(-outages), value.get()) == (0, -outages, -outages)
        failed = world.network.failed
        world.wait(BRIEF_S)
        assert world.network.failed == failed + 1
        world.network.mend()
        world.wait(BRIEF_S)
        assert (value.shared, value.get()) == (-outages, -outages)
        assert world.log.count(WITHOUT) == outages


def test_change_during_an_outage_yields_to_that_of_another_master(world, value):
    set_offline(world, value, "mine")
    value.shared = "theirs"
    world.wait(BRIEF_S)
    assert (value.shared, value.copy) == ("theirs", "theirs")


def test_change_during_an_outage_yields_to_a_write_just_before_its_own(world, value):
    set_offline(world, value, "mine")
    world.database.hang()
    world.wait(BRIEF_S)
    value.shared = "theirs"
    world.database.mend()
    world.settle()
    assert world.log.count("copying it there") == 1
    assert (value.shared, value.copy) == ("theirs", "theirs")


def test_change_during_an_outage_yields_to_a_delete_just_before_its_own_write(world, value):
    set_offline(world, value, "mine")
    world.database.hang()
    world.wait(BRIEF_S)
    state = world.client.state
    state.delete(state.get_object_id("counter", "Step"), value.key)
    world.database.mend()
    world.settle()
    assert world.log.count("copying it there") == 1
    assert (value.get("absent"), value.shared) == ("absent", None)


def test_equal_copy_is_not_written_back(world, value):
    set_offline(world, value, 1)
    world.wait(BRIEF_S)
    assert not world.log.count("copying it there")


def test_writing_back_waits_for_the_database_but_not_for_quota(world, value):
    set_offline(world, value, 2)
    world.database.fail()
    world.wait(BRIEF_S)
    world.database.mend()
    world.network.fail("SetState", error=no_quota)
    world.wait(3 * BRIEF_S)
    assert world.log.count("is not copied to the cluster") == 1


def test_stopped_master_writes_nothing_back(world, value):
    world.master.db.state.stop()
    set_offline(world, value, 2)
    world.wait(BRIEF_S)
    assert value.shared == 1


def test_refusal_is_not_hidden_by_the_copy(world, value):
    world.network.fail(error=no_quota)
    with pytest.raises(LimitReached):
        value.set(2)


def test_master_that_knows_of_an_outage_does_not_wait_for_the_cluster(world):
    world.network.fail("OpenLease", error=no_access)
    source, value = world.start(), Value(world)
    value.set(1)
    world.wait(BRIEF_S)
    assert (source.active, value.shared) == (False, None)
    with pytest.raises(ClaimLost):
        world.result(store(1)(source))
    world.network.mend()
    world.wait(REFUSED_S + BRIEF_S)
    assert (source.active, value.shared) == (True, 1)


def test_owner_never_goes_on_from_a_copy_that_may_be_stale(world):
    world.start()
    world.poll(store(1))
    compared, other = (Value(world, SOURCE, "Poller", key) for key in ("seen", "other"))
    world.network.fail()
    assert compared.get() == 1
    assert world.poll(read) == [NotApplied]
    for use in (other.get, lambda: compared.set(2), lambda: compared.create(int)):
        with pytest.raises(NotApplied):
            use()


def test_new_value_needs_the_cluster_except_while_buildbot_starts(world, value):
    new = Value(world, key="new")
    world.network.fail()
    assert value.create(lambda: 2) == 1
    with pytest.raises(NotApplied):
        new.create(lambda: 2)
    world.master.initLock.acquire()
    assert new.create(lambda: 2) == 2
    world.master.initLock.release()


@pytest.mark.parametrize(
    ("is_restored", "ahead", "stands"), [(True, 1, "mine"), (True, -1, 1), (False, 1, 1)]
)
def test_copy_from_another_cluster_wins_if_it_is_later_than_a_restored_value(
    world, value, monkeypatch, is_restored, ahead, stands
):
    state = world.client.state
    written = state.get(state.get_object_id("counter", "Step"), value.key).mod_revision
    at = Position("earlier", written + ahead)
    world.result(mirror.Mirror(world.stock_state).store(value.id, value.key, "mine", at))
    monkeypatch.setattr(mirror, "RESTORED_MIN", 0 if is_restored else mirror.RESTORED_MIN)
    world.configure(share=[])
    assert (value.get(), value.shared) == (stands, stands)


def test_preferred_copies_replace_only_values_that_they_were_not_copied_from(world, value):
    foreign, missing = Value(world, key="foreign"), Value(world, key="missing")
    foreign.copy = "mine"
    value.shared = foreign.shared = missing.shared = "theirs"
    world.master.db.state.prefer_copies(2**62)
    assert (foreign.get(), value.get(), missing.get()) == ("mine", "theirs", "theirs")
