"""A site with many schedulers or pollers keeps working, and the fence costs one statement."""

# guarantee: large-sites

from __future__ import annotations

from twisted.internet import defer

from holdfast.buildbot.shared.services.holder import Holder
from tests.support.scale import CROWD

from .services import Scheduler


def test_changes_are_built_after_many_schedulers_have_waited_for_one_message(site):
    master = site.start(Scheduler())
    [holder] = master.claims.holders(Holder)
    master.push("a")
    # Nobody has asked for this message yet, so the first caller reads the database.
    waits = [defer.ensureDeferred(holder.feed.message("buildsets", 1)) for _ in range(CROWD)]
    assert not waits[0].called
    master.push("b")
    assert site.built() == ["a", "b"]
    assert [one.result["bsid"] for one in waits] == [1] * CROWD


def test_fence_is_one_statement_for_each_commit(site):
    master = site.start()
    statements = site.statements("", lambda: site.result(master.db.schedulers.enable(1, True)))
    assert [" ".join(one.split()[:2]) for one in statements] == [
        "BEGIN",
        "UPDATE object_state",
        "UPDATE schedulers",
        "COMMIT",
    ]
