"""The builds that a retried or cancelled build waited for are cancelled, and no others."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.process.results import CANCELLED, RETRY, SUCCESS

from holdfast.buildbot.adapter.gate import Gate, Request
from holdfast.buildbot.shared.retries.orphans import PERIOD_S, REASON, Orphans

from .builds import Build, Builds


def trigger(builds: Builds, parent: Build, *, is_awaited: bool = True) -> int:
    return builds.request(is_awaited=is_awaited, parent_buildid=parent.buildid)


def sweep(builds: Builds, *, has_standby: bool = True) -> list[int]:
    """Returns the requests that are cancelled afterwards."""
    loop = Orphans(builds.master, has_standby=has_standby).loop
    loop.start()
    builds.site.wait(PERIOD_S, PERIOD_S)
    builds.site.result(loop.stop())
    return builds.site.sql("SELECT id FROM buildrequests WHERE results = ?", CANCELLED)


@pytest.mark.parametrize("results", [RETRY, CANCELLED])
def test_waiting_orphan_is_held_and_then_cancelled(builds: Builds, results: int) -> None:
    parent = builds.start().finish(results)
    orphan = trigger(builds, parent)
    requests = [
        Request(orphan, is_awaited=True),
        Request(trigger(builds, parent, is_awaited=False), is_awaited=False),
        Request(trigger(builds, builds.start()), is_awaited=True),
        Request(trigger(builds, builds.start().finish(SUCCESS)), is_awaited=True),
    ]
    Orphans(builds.master, has_standby=True).install()
    hold = builds.site.result(Gate.of(builds.master).looks[-1](None, requests))
    assert [one.id for one in requests if hold.request(one)] == [orphan]
    assert sweep(builds, has_standby=False) == []
    assert sweep(builds) == [orphan]


def test_running_orphan_is_stopped_once_unless_it_serves_another_request(builds: Builds) -> None:
    parent = builds.start()
    child, merged = (builds.start(trigger(builds, parent)) for _ in range(2))
    merged.requests.append(SimpleNamespace(id=builds.request()))
    builds.site.result(builds.updates.claimBuildRequests([child.request, merged.request]))
    grandchild = trigger(builds, child)
    builds.site.settle()
    builds.master.botmaster.builders["running"] = SimpleNamespace(building=[child, merged])
    parent.finish()
    assert sweep(builds) == [grandchild]
    assert (child.stopped_reason, merged.stopped_reason) == (REASON, None)
