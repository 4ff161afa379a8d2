"""A site's own decisions and commands hold through a kill, a drain and a cancel."""

from __future__ import annotations

import signal

import pytest

from tests.system.buildbot.shared.farm import RETRY, SUCCESS

from .rig import Rig


class Picky(Rig):
    PARTS = "tests.system.buildbot.standby.picky"

    def requests(self, builder):
        """The ids of a builder's unfinished requests."""
        query = "SELECT r.id FROM buildrequests r JOIN builders b ON b.id = builderid"
        return self.column(f"{query} WHERE name = :name AND complete = 0", name=builder)

    def wait_requests(self, builder, count):
        self.wait(lambda: len(self.requests(builder)) == count, f"{builder} has {count} requests")
        return self.requests(builder)


@pytest.fixture(scope="module")
def rig(site, server, cluster, tmp_path_factory):
    with Picky(site, tmp_path_factory.mktemp("rig"), server, cluster, a={}, b={}) as rig:
        rig.open()
        rig.apart = rig.start_workers("apart")
        yield rig
        rig.check(repeats=2)


def test_worker_that_a_held_retry_leaves_free_goes_to_no_request_that_the_site_keeps_off(rig):
    """D15: Buildbot hands a refused worker to the next request, without asking ``nextWorker``."""
    old, heir = rig.pair()
    rig.wait_workers(old, ["apart"])
    with rig.building("mixed", "release"):
        rig.front.hook("pull", "mixed")
        pull = max(rig.wait_requests("mixed", 2))
        rig.apart.send_signal(signal.SIGSTOP)
        old.kill()
        # Buildbot looks at the builder with the oldest request first.
        assert rig.build("quick", "passing") is heir
        assert (rig.results("release"), rig.results("pull")) == ([RETRY], [])
        rig.apart.send_signal(signal.SIGCONT)
    rig.wait_results("release", RETRY, SUCCESS)
    heir.control(f"buildrequests/{pull}", "cancel")
    rig.wait_requests("mixed", 0)
    assert rig.results("pull") == []
