"""A stopped build keeps the state that says why."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from twisted.internet import defer

from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.stopping import keep_states_in_order


@pytest.mark.parametrize("fails", [False, True])
def test_final_state_waits_for_a_slow_earlier_one_of_its_own_build(fails):
    writes, errors = {}, []
    updates = SimpleNamespace(
        setBuildStateString=lambda _, state: writes.setdefault(state, defer.Deferred())
    )
    keep_states_in_order(updates, Patches())
    for buildid, state in (1, "cancelled"), (1, "retry"), (2, "building"):
        updates.setBuildStateString(buildid, state).addErrback(errors.append)
    assert list(writes) == ["cancelled", "building"]
    if fails:
        writes["cancelled"].errback(OSError())
    else:
        writes["cancelled"].callback(None)
    assert list(writes) == ["cancelled", "building", "retry"]
    assert len(errors) == fails
