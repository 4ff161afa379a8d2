"""Two masters with a GitPoller: one polls, and the other takes over when the first dies."""

from __future__ import annotations

from buildbot.data import masters as buildbot_masters
from buildbot.util.service import ClusteredBuildbotService

from tests.support.buildbot.masters import LEASE, now
from tests.support.cluster import wait_until
from tests.support.scale import bound, report, scale, summary

HEARTBEAT = 60.0
"""Buildbot's heartbeat in seconds: a literal in ``BuildMaster.create_child_services``."""


# One master polls, and keeps polling.
# guarantee: one-poller-per-source
def test_exactly_one_master_polls(pair):
    turns = len(pair.turns())
    at = now()
    wait_until(lambda: len(pair.owner()[0].polls_since(at)) >= scale(5, 2), "no more polls")
    assert len(pair.turns()) == turns


# After kill -9 the other master has polled within the lease and half a second.
# guarantee: prompt-takeover, polling-fails-over
def test_killed_owner_is_followed(pair, claimant):
    took = []
    for _ in range(scale(10, 1)):
        owner, heir = pair.start().owner()
        turns = len(pair.turns())
        # It uses the configured lease: the default lease never has so little time left.
        assert claimant().lease_remaining <= LEASE
        at = owner.kill()
        took.append(pair.wait_poll(at, master=heir) - at)
        assert len(pair.turns()) == turns + 1
    report(f"Buildbot, owner killed, lease {LEASE:.0f} s, until its heir has polled", summary(took))
    expiry = buildbot_masters.EXPIRE_MINUTES * 60
    claim = ClusteredBuildbotService.POLL_INTERVAL_SEC
    report(
        "stock Buildbot on one database, the same, from its constants",
        f"{expiry - HEARTBEAT:.0f} to {expiry + HEARTBEAT + claim:.0f} s",
    )
    assert max(took) <= bound(LEASE + 0.5)
