"""A master owns change sources only while its database answers and no other master uses it."""

from __future__ import annotations

import pytest
from buildbot.db.model import Model

from holdfast.buildbot.core.cluster import IDLE_KEY, MASTER_CLASS
from holdfast.buildbot.core.outage import PAUSE_S
from holdfast.buildbot.separate.database import LOOKS, Database, Use

from .services import SOURCE
from .surroundings import no_quota, outage
from .world import ME, RIVAL

LOOK_S = 60 / LOOKS
SILENCE_S = 8
CLAIMS = Model.changesource_masters


def why_idle(world):
    return world.stored(ME, MASTER_CLASS).get(IDLE_KEY)


def watch(world, silence=0, owned=()):
    """Returns the watcher alone, and a list of the states that it reports."""
    reported = []
    database = Database(world.master, silence, lambda: owned, lambda: reported.append(database.use))
    return database, reported


def look(world, database, times=1):
    for _ in range(times):
        assert world.result(database.look())
    return database.use


def test_active_master_counts_as_crashed_after_a_minute_without_a_heartbeat(world):
    world.neighbour()
    database, _ = watch(world)
    assert (look(world, database, LOOKS + 1), database.others) == (Use.UNCLEAR, ["neighbour7"])
    assert (look(world, database), database.crashed) == (Use.OWN, {7: "neighbour7"})


def test_master_with_a_heartbeat_shares_the_database_until_it_is_marked_inactive(world):
    world.neighbour(age=60)
    database, reported = watch(world, owned={1})
    look(world, database)
    world.neighbour()
    assert (look(world, database, LOOKS + 3), database.others) == (Use.SHARED, ["neighbour7"])
    assert world.column(CLAIMS.c.changesourceid) == []
    world.neighbour(active=0)
    assert (look(world, database), reported) == (Use.OWN, [])


def test_buildbots_table_lists_exactly_the_owned_sources(world):
    world.execute(CLAIMS.insert().values(changesourceid=1, masterid=7))
    database, _ = watch(world, owned=(owned := {1, 2}))
    look(world, database)
    assert world.column(CLAIMS.c.masterid) == [world.master.masterid] * 2
    owned.remove(1)
    look(world, database)
    assert world.column(CLAIMS.c.changesourceid) == [2]
    world.database.fail("DELETE")
    look(world, database)


def test_simultaneous_claims_share_a_check(world):
    database, _ = watch(world)
    world.database.hang()
    world.database.count = 0
    outcomes = [world.begin(database.look()) for _ in range(10)]
    world.database.mend()
    world.settle()
    assert outcomes == [[True]] * 10
    assert world.database.count <= 4


@pytest.mark.parametrize(
    ("silence", "states"), [(0, []), (4 * LOOK_S, []), (SILENCE_S, [Use.SILENT, Use.OWN])]
)
def test_outage_is_logged_once_and_counts_only_beyond_the_limit(world, silence, states):
    database, reported = watch(world, silence)
    look(world, database)
    database.start()
    world.database.fail()
    world.wait(3 * LOOK_S)
    world.database.mend()
    world.wait(4 * LOOK_S)
    database.stop()
    assert reported == states
    assert (world.log.count("does not answer"), world.log.count("answers again")) == (1, 1)


@pytest.mark.parametrize(("error", "logged"), [(outage, []), (ValueError, [ValueError])])
def test_only_unexpected_errors_have_a_traceback(world, error, logged):
    database, _ = watch(world)
    world.database.fail(error=error)
    assert not world.result(database.look())
    assert world.log.take_errors() == logged
    assert [failure.type for failure in world.begin(database.disown()) if failure] == logged


def test_master_gives_up_its_sources_while_its_database_hangs(world):
    source = world.start(watchdog=SILENCE_S)
    world.database.hang()
    world.wait(LOOK_S + SILENCE_S)
    assert (world.owner, source.active) == (None, False)
    assert "has not answered for 8 s" in why_idle(world)
    world.database.mend()
    world.settle()
    assert (world.owner, source.activations, why_idle(world)) == (ME, 2, None)
    assert "None" not in world.log.lines


def test_next_owner_without_its_database_passes_the_source_on(world):
    world.rival_claims()
    source = world.start()
    world.database.fail()
    world.rival_stops()
    world.network.announce_grant()
    world.wait(PAUSE_S)
    assert (world.owner, source.activations) == (None, 0)
    world.database.mend()
    world.wait(PAUSE_S)
    assert source.active


def test_buildbots_own_rules_apply_while_another_master_uses_the_database(world):
    world.rival_claims()
    source = world.start()
    world.neighbour()
    world.wait(LOOK_S)
    assert source.active
    assert "neighbour7 uses the same database" in why_idle(world)
    assert [one.name for one in world.client.masters.list_masters() if one.active] == [RIVAL]
    world.neighbour(active=0)
    world.wait(LOOK_S)
    assert (source.active, why_idle(world)) == (False, None)


def test_new_source_is_left_to_a_master_that_has_just_claimed_it_in_the_database(world):
    world.configure()
    world.neighbour()
    source_id = world.result(world.master.db.changesources.findChangeSourceId(SOURCE))
    world.execute(CLAIMS.insert().values(changesourceid=source_id, masterid=7))
    source = world.start()
    assert (source.activations, world.column(CLAIMS.c.masterid)) == (0, [7])
    world.result(world.master.data.updates.masterStopped("neighbour7", 7))
    world.wait(LOOK_S)
    assert (world.owner, source.activations, source.deactivations) == (ME, 1, 0)


def test_removing_a_plugin_that_has_stepped_back_disturbs_no_source(world):
    source = world.start()
    world.neighbour()
    world.wait(LOOK_S)
    world.configure(source, has_plugin=False)
    assert (source.active, source.activations) == (True, 2)


def test_plugin_steps_back_once_if_masters_come_and_go_during_a_reconfiguration(world):
    source = world.start()
    world.master.initLock.acquire()
    for masterid, active in [(7, 1), (7, 0), (8, 1)]:
        world.neighbour(masterid, active=active)
        world.wait(LOOK_S)
    world.master.initLock.release()
    world.settle()
    assert (world.owner, source.active, source.activations) == (None, True, 2)


def test_master_opens_no_lease_if_another_arrives_while_it_cleans_up(world):
    world.neighbour()
    world.start()
    world.database.fail("FROM buildrequest_claims")
    world.neighbour(active=0)
    world.wait(LOOK_S)
    assert world.log.count("is not taken over yet")
    world.network.fail("OpenLease", error=no_quota)
    world.neighbour(8)
    world.wait(LOOK_S + PAUSE_S)
    assert "neighbour8 uses the same database" in why_idle(world)
    assert world.network.failed == 0


def test_master_claims_nothing_until_its_predecessor_counts_as_crashed(world):
    world.neighbour()
    source = world.start()
    assert (source.active, world.owner) == (False, None)
    assert "neighbour7 is marked active" in why_idle(world)
    world.wait((LOOKS + 1) * LOOK_S)
    assert (source.active, world.owner) == (True, ME)
    assert not world.result(world.master.db.masters.getMaster(7)).active
