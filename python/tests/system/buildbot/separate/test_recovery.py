"""After two of three disks are lost, masters continue unchanged in the recovered cluster."""

# guarantee: safe-restore

from __future__ import annotations

import shutil

from tests.support.buildbot.masters import LEASE, Pair, Repository, git_source, holdfast, now
from tests.support.cluster import QUICK_ELECTIONS, run_cluster, wait_until
from tests.support.scale import report


def test_masters_go_on_after_a_recovery(site, tmp_path):
    repository = Repository(tmp_path / "repository")
    with run_cluster(elections=QUICK_ELECTIONS) as cluster:
        config = holdfast(cluster, "recovery", lease=LEASE) + git_source(repository)
        pair = Pair(site.master("recovery-a", config), site.master("recovery-b", config))
        try:
            pair.start()
            pair.wait_poll(pair.wait_poll(0) + 2)
            owner, _ = pair.owner()
            owner.forget_log()
            cluster.kill()
            survivor, *lost = (str(cluster.data_dir(node)) for node in cluster.nodes)
            for directory in lost:
                shutil.rmtree(directory)
            owner.wait_log("is not owned by this master any more")
            wait_until(lambda: not owner.is_polling(), "the last poll does not end")
            # Only a poller that has its state back announces these. A new one would start after
            # them.
            repository.commit(3)
            cluster.run("recover", shutil.move(survivor, f"{survivor}.old"), "--into", survivor)
            at = now()
            cluster.start(0)
            report(
                "Buildbot, recovered node started, until one polls",
                f"{pair.wait_poll(at) - at:.1f} s",
            )
            wait_until(lambda: announced(pair) >= 3, "the commits are announced")
            pair.wait_poll(now() + 1)
            assert announced(pair) == 3
        finally:
            pair.stop()


def announced(pair):
    return sum(len(master.changes()) for master in pair.masters)
