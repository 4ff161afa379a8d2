"""The connectors identify objects by name, even after the cluster is replaced."""

# guarantee: one-poller-per-source

from __future__ import annotations

from holdfast.buildbot.connectors import ChangeSourcesConnector, StateConnector
from holdfast.instance import Instance
from tests.quick.buildbot.connectors.databases import Master, Reactor
from tests.support.place import Place, give_out

wait = Reactor.wait


def test_state_is_kept_in_the_new_cluster(master: Master, place: Place) -> None:
    with place.client() as client:
        state = StateConnector(master.db.state, client)
        handle = wait(state.getObjectId, "o", "C")
        wait(state.setState, handle, "key", "old")
        old_id = place.old.state.find_object_id("o", "C")
        assert old_id is not None
        place.replace()
        # Even if the new cluster has given the client the old id for another object.
        give_out(lambda name: client.state.get_object_id(name, "C"), old_id)
        assert wait(state.getState, handle, "key", None) is None
        assert wait(state.setState, handle, "key", "new") == "new"
        assert wait(state.atomicCreateState, handle, "made", lambda: 1) == 1
        found = place.new.state.find_object_id("o", "C")
        assert found is not None
        items = place.new.state.list_state(found)
        assert {item.name: item.value for item in items} == {"key": b'"new"', "made": b"1"}


# A change source claimed in the old cluster is free in the new one until it is claimed there.
def test_claims_begin_anew_in_the_new_cluster(master: Master, place: Place) -> None:
    with place.client() as client:
        sources = ChangeSourcesConnector(master.db.changesources, client)
        handle = wait(sources.findChangeSourceId, "source")
        masterid = wait(master.db.masters.findMasterId, "m")
        wait(sources.setChangeSourceMaster, handle, masterid)
        place.replace()
        assert wait(sources.getChangeSource, handle).masterid is None
        with place.new.hold_lease("other", Instance.random(), 60.0) as lease:
            fence = lease.claim(place.new.changesources.find_id("source"))
            # It releases only its own claims, and has none here.
            wait(sources.setChangeSourceMaster, handle, None)
            assert lease.claim(fence.changesource_id) == fence
        wait(sources.setChangeSourceMaster, handle, masterid)
        assert wait(sources.getChangeSource, handle).masterid == masterid
