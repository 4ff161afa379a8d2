"""Two masters with one name: the second is refused, and told who the first is."""

# guarantee: one-lease-per-master

from __future__ import annotations

import shutil

from holdfast.buildbot.core.cluster import INSTANCE_FILE
from tests.support.buildbot.masters import IDLE_SOURCE, Pair, holdfast, now
from tests.support.scale import bound, lasting, scale

LEASE = lasting(1.0)


# The first master is unaffected, and the second takes its place when it is gone.
# guarantee: one-lease-per-master
def test_second_master_of_a_name_is_refused(cluster, site):
    config = holdfast(cluster, "rivals", ["idle"], lease=LEASE, master_name="the-one")
    config += IDLE_SOURCE
    both = Pair(site.master("rivals-a", config), site.master("rivals-b", config))
    first, second = both.masters
    try:
        first.start().wait_running()
        both.wait_poll(0, master=first)
        # As in a copied directory, it has the same secret as the first master.
        shutil.copy2(first.path / INSTANCE_FILE, second.path)
        second.start().wait_running()
        second.wait_log("refused: a second master under the name 'the-one'")
        said = next(line for line in second.log().splitlines() if "a second master" in line)
        assert "[holdfast]" in said
        assert str(first.path) in said
        assert f"pid {first.process.pid}" in said

        # After several retries, nothing has changed and nothing more is logged.
        first.forget_log()
        until = now() + scale(3, 2) * LEASE
        both.wait_poll(until, master=first)
        assert second.stamps() == []
        assert second.log().count("a second master under the name") == 1
        assert "lease" not in first.log()[first._log_from :]

        at = first.kill()
        took = both.wait_poll(at, master=second) - at
        assert took <= bound(2 * LEASE + 0.5)
    finally:
        both.stop()
