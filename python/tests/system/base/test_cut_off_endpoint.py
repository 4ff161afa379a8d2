"""The client and the command get around their only endpoint, if it is cut off from its peers."""

# guarantee: one-endpoint-is-enough

from __future__ import annotations

import time
from functools import partial

from holdfast import Client
from holdfast._wire import calls
from holdfast._wire.state_pb2 import GetObjectIdRequest
from tests.support.cluster import QUICK_ELECTIONS, run_holdfast
from tests.support.local import planned_cluster
from tests.support.scale import bound


def test_first_write_does_not_wait_for_its_deadline() -> None:
    with planned_cluster(QUICK_ELECTIONS) as (endpoints, environment):
        holdfast = partial(run_holdfast, environment)
        holdfast("up", "--base-port", endpoints[0].rpartition(":")[2])
        holdfast("local", "partition", "n3")
        with Client(endpoints[2], deadline=4 * bound(5)) as client:
            request = GetObjectIdRequest(name="a", class_name="b")
            assert client.engine.write(calls.GET_OBJECT_ID, request).result(bound(5)).object_id
        began, limit = time.monotonic(), f"{4 * bound(5):.0f}s"
        holdfast("state", "set", "a", "b", "1", "--endpoints", endpoints[2], "--timeout", limit)
        assert time.monotonic() - began < bound(5)
