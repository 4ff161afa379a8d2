"""Which ids from the old cluster the client detects."""

# guarantee: exactly-once

from __future__ import annotations

import pytest

from holdfast._engine.told import IDS_MAX, Told, ids_of
from holdfast._wire import calls, changesources_pb2, masters_pb2, state_pb2, watch_pb2
from holdfast._wire.common_pb2 import Fence, ResponseHeader


def object_found(id_, revision=7):
    return state_pb2.GetObjectIdResponse(header=ResponseHeader(revision=revision), object_id=id_)


def test_ids_of_requests_are_found():
    fence = Fence(changesource_id=3, token=9)
    request = state_pb2.SetStateRequest(object_id=4, fence=fence, if_revision=8)
    assert ids_of(request) == {("object", 4), ("change source", 3)}
    assert ids_of(state_pb2.ListObjectsRequest(after_object_id=4)) == {("object", 4)}
    masters = watch_pb2.WatchFilter(masters=watch_pb2.MasterFilter(master_id=5))
    assert ids_of(masters) == {("master", 5)}
    # 0 means no id. An import carries ids for the cluster to adopt.
    assert ids_of(state_pb2.ListObjectsRequest()) == set()
    row = state_pb2.Row(object=state_pb2.ObjectItem(object_id=4))
    assert ids_of(state_pb2.ImportRequest(rows=[row])) == set()


@pytest.mark.parametrize("call", [one for one in vars(calls).values() if hasattr(one, "request")])
def test_every_request_can_be_looked_at(call):
    assert ids_of(call.request()) == set()


def test_only_ids_that_were_told_are_taken():
    told = Told()
    assert not told.has({("object", 4)})
    told.take_in(object_found(4))
    assert told.has({("object", 4)})
    assert not told.has({("object", 4), ("change source", 3)})
    assert not told.has({("master", 4)})
    held = masters_pb2.LeaseHolder(master_id=1, lease_id=12)
    told.take_in(masters_pb2.OpenLeaseResponse(held_by=held))
    claimant = changesources_pb2.Claimant(master_id=2, lease_id=13)
    sources = [changesources_pb2.ChangeSource(changesource_id=3, claimant=claimant)]
    told.take_in(changesources_pb2.ListChangeSourcesResponse(changesources=sources))
    assert told.has({("master", 1), ("lease", 12), ("change source", 3), ("lease", 13)})
    stored = watch_pb2.StoredObjectChanged(object_id=5)
    told.take_in(watch_pb2.WatchResponse(events=[{"stored_object_changed": stored}]))
    assert not told.has({("object", 5)})


def test_watch_begins_among_the_revisions_that_were_told():
    told = Told()
    assert not told.reaches(7)
    told.take_in(object_found(4, revision=7))
    told.take_in(state_pb2.GetStateResponse(header=ResponseHeader(revision=9), mod_revision=5))
    assert [at for at in range(20) if told.reaches(at)] == [5, 6, 7, 8, 9, 10]


# An id that the cluster has returned is never refused.
def test_full_memory_takes_every_id():
    told = Told()
    for id_ in range(1, IDS_MAX):
        told.take_in(state_pb2.ObjectItem(object_id=id_))
    assert not told.has({("object", IDS_MAX)})
    told.take_in(state_pb2.ObjectItem(object_id=IDS_MAX))
    assert told.has({("object", IDS_MAX + 1), ("master", 1)})
