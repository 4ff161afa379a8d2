"""A node that is cut off from its peers cannot withhold ``Compacted``."""

# guarantee: bounded-watch-history

from __future__ import annotations

from functools import partial

import pytest

from holdfast import Client, Compacted, Unavailable
from tests.support.cluster import QUICK_ELECTIONS, run_holdfast, wait_until
from tests.support.local import planned_cluster


def test_a_watch_from_lost_history_ends_as_compacted():
    with planned_cluster(QUICK_ELECTIONS) as (endpoints, environment):
        holdfast = partial(run_holdfast, environment)
        holdfast("up", "--base-port", endpoints[0].rpartition(":")[2])
        holdfast("state", "set", "a", "key", "1")
        holdfast("local", "roll")
        holdfast("local", "partition", "n3")

        def is_cut_off():
            # A new client asks its only endpoint, which names no other before it has answered.
            with Client(endpoints[2], deadline=1) as alone:
                with pytest.raises((Compacted, Unavailable)) as raised:
                    alone.watch(from_revision=1)
                return "lost contact" in str(raised.value)

        wait_until(is_cut_off, "n3 notices")
        with Client(endpoints) as client, pytest.raises(Compacted):
            client.watch(from_revision=1)
