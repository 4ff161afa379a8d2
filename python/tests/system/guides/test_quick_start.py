"""The commands of docs/start/quick-start.md run as typed, from the installed package."""

from __future__ import annotations

import dataclasses
import re
import subprocess
import urllib.request
from collections.abc import Iterator

import pytest

from tests.support.checkout import ROOT
from tests.support.cluster import QUICK_ELECTIONS, wait_until
from tests.support.guide import Guide, blocks
from tests.support.local import Planned, planned_cluster
from tests.support.scale import HANG


@pytest.fixture
def cluster() -> Iterator[Planned]:
    """With elections, because the page kills one leader and cuts off the next."""
    with planned_cluster(elections=QUICK_ELECTIONS) as cluster:
        yield cluster


def test_all_blocks_of_the_quick_start_run(guide: Guide, cluster: Planned) -> None:
    # The page says that the commands find the local cluster by themselves.
    del guide.environment["HOLDFAST_ENDPOINTS"]

    def is_healthy() -> bool:
        status = ["holdfast", "status"]
        return subprocess.run(status, env=guide.environment, capture_output=True).returncode == 0

    def has_no_warning() -> bool:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{cluster.endpoints[0]}/", timeout=HANG) as answer:
            page = answer.read().decode()
        return "No alarms" in page and "mark warn" not in page

    for block in blocks(ROOT / "docs/start/quick-start.md"):
        if "holdfast status" in block.code:
            # A reader types more slowly than a node catches up.
            wait_until(is_healthy, "the cluster is healthy")
        if "#=> Stopped" in block.code:
            wait_until(has_no_warning, "the tour leaves no warning on the status page")
        # On a busy machine, a lease can expire before the failover, and the masters swap roles.
        guide.run(dataclasses.replace(block, code=re.sub("master-[ab]", "master-…", block.code)))
