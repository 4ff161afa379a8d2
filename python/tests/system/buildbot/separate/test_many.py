"""Many change sources change owner at once."""

from __future__ import annotations

from tests.support.buildbot.masters import LEASE, Pair, holdfast
from tests.support.cluster import wait_until
from tests.support.scale import bound, report, scale


# The other master polls all of a dead master's sources within a second of lease expiry.
# guarantee: fair-claim-queue, polling-fails-over
def test_all_sources_move(cluster, site):
    sources = scale(200, 20)
    config = holdfast(cluster, "many", [f"s{n}" for n in range(sources)]) + (
        f"c['change_source'] = [StampedPoller(name=f's{{n}}', pollInterval=3600)"
        f" for n in range({sources})]\n"
    )
    both = Pair(site.master("many-a", config), site.master("many-b", config))
    owner, heir = both.masters
    try:
        owner.start().wait_running()
        # Sources that it acquired only after startup have already polled, and now poll again.
        owner.ask("return [s.force() for s in master.change_svc]")
        wait_until(lambda: len(owner.first_polls()) == sources, "not all are polled")
        heir.start().wait_running()
        assert heir.stamps() == []
        at = owner.kill()
        wait_until(lambda: len(heir.first_polls()) == sources, "not all have moved")
        polls = heir.first_polls().values()
        first, last = min(polls), max(polls)
        report(
            f"Buildbot, {sources} change sources of a dead master, lease {LEASE:.0f} s",
            f"the first polls {first - at:.2f} s after the kill, the last one {last - first:.3f} s "
            "behind it",
        )
        assert last - at <= bound(LEASE + 1.0)
    finally:
        both.stop()
