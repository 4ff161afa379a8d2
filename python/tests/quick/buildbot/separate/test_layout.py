"""The plug-in comes and goes on a running master, and answers Buildbot's calls about claims."""

from __future__ import annotations

import pytest
from buildbot.db.changesources import ChangeSourceAlreadyClaimedError
from buildbot.db.model import Model

from holdfast.buildbot.separate.layout import Separate

from .services import SOURCE, Listener, Pause, Poller, add, read, store
from .world import ME, RIVAL

LOCAL_OWNERS = Model.changesource_masters.c.masterid


def listed(world, **filters):
    found = world.result(world.master.db.changesources.getChangeSources(**filters))
    return {one.name: one.masterid for one in found}


def set_master(world, source_id, masterid):
    return world.result(world.master.db.changesources.setChangeSourceMaster(source_id, masterid))


def test_added_plugin_waits_for_the_running_poll_and_goes_on_from_its_state(world):
    source = world.start(has_plugin=False)
    world.poll(rest := Pause(), store(1))
    assert not world.begin(world.configuring(source))
    assert source.doPoll.running
    rest.end()
    world.settle()
    assert (world.owner, world.seen, source.activations) == (ME, 1, 3)


def test_removed_plugin_leaves_the_source_and_its_state_to_buildbot(world):
    source = world.start()
    world.poll(store(1))
    world.configure(source, has_plugin=False)
    assert (world.owner, source.active, source.activations) == (None, True, 2)
    assert world.poll(read, add("a"), store(2))[0] == 1
    assert (world.changes, world.seen) == (["a"], 1)


def test_removed_plugin_does_not_wait_for_the_claim_of_a_waiting_source(world):
    world.rival_claims()
    source = world.start()
    world.configure(source, has_plugin=False)
    assert (source.activations, source.deactivations) == (1, 0)


def test_claim_that_is_under_way_does_not_delay_the_plugins_removal(world):
    source = world.start()
    world.database.hang()
    world.lose_claim()
    world.settle()
    done = world.begin(world.configuring(source, has_plugin=False))
    world.database.mend()
    world.settle()
    assert done
    assert (len(world.network.claims), source.activations) == (1, 2)


def test_source_that_replaces_one_of_its_name_is_guarded(world):
    world.start(Listener())
    source = world.start(Poller())
    world.rival_claims()
    world.lose_claim()
    world.settle()
    assert (source.activations, source.active) == (1, False)


def test_master_keeps_its_lease_until_its_last_source_has_stopped(world):
    world.configure(world.start(), Poller("other"))
    world.rival_claims()
    world.poll(rest := Pause(), store(1))
    done = world.begin(world.master.stop())
    assert (done, world.owner) == ([], ME)
    rest.end()
    world.settle()
    assert done
    assert (world.owner, world.seen, world.column(LOCAL_OWNERS)) == (RIVAL, 1, [])


@pytest.mark.usefixtures("role")
def test_standby_claims_nothing(world, monkeypatch):
    monkeypatch.setattr(Separate, "_may_claim", lambda _self: False)
    assert (world.start().active, world.owner) == (False, None)


def test_master_claims_only_its_configured_sources_and_only_for_itself(world):
    source, me = world.start(), world.master.masterid
    unknown = world.result(world.master.db.changesources.findChangeSourceId("unknown"))
    for source_id, masterid in [(unknown, me), (source.serviceid, me + 1)]:
        with pytest.raises(ChangeSourceAlreadyClaimedError, match="no change source of this"):
            set_master(world, source_id, masterid)


def test_housekeeping_costs_neither_a_place_in_the_queue_nor_a_claim(world):
    world.rival_claims()
    source = world.start()
    set_master(world, source.serviceid, None)
    world.rival_stops()
    assert world.owner == ME
    world.network.announce_grant()
    set_master(world, source.serviceid, None)
    assert world.owner == ME


def test_master_lists_its_own_sources_without_the_cluster(world):
    world.rival_claims()
    world.configure(Poller(), Poller("mine"))
    me, rival = world.master.masterid, world.result(world.master.db.masters.findMasterId(RIVAL))
    assert listed(world) == {SOURCE: rival, "mine": me}
    assert listed(world, masterid=rival) == {SOURCE: rival}
    world.network.fail("ListChangeSources")
    assert listed(world, masterid=me) == listed(world, masterid=me, active=True) == {"mine": me}
    assert (listed(world, masterid=me, active=False), world.network.failed) == ({}, 0)
    assert listed(world) == {SOURCE: None, "mine": me}
