"""The guide for one database per master runs as written, with the masters that it creates."""

from __future__ import annotations

import contextlib
import importlib.metadata
import os
import signal
import sys
from pathlib import Path

import pytest

from tests.support.checkout import ROOT, binary
from tests.support.guide import Guide, blocks
from tests.support.local import planned_cluster
from tests.support.scale import HANG
from tests.support.tls import files_with_secret


@pytest.fixture
def installed(site):
    """Arguments for ``Guide``: the installed package, or this checkout posing as installed."""
    with contextlib.suppress(importlib.metadata.PackageNotFoundError):
        importlib.metadata.distribution("holdfast-cluster")
        return {"binary": str(Path(sys.executable).with_name("holdfast")), "libraries": ""}
    return {"binary": binary(), "libraries": site.env()["PYTHONPATH"]}


# It runs a dozen Buildbot programs in turn. Each block has its own hang limit.
@pytest.mark.timeout(15 * HANG)
def test_all_blocks_of_the_guide_run(installed, tmp_path):
    with planned_cluster() as cluster:
        try:
            with Guide(tmp_path, cluster.endpoints, cluster.environment, **installed) as guide:
                for block in blocks(ROOT / "docs/buildbot/separate-databases.md"):
                    guide.run(block)
            assert files_with_secret(tmp_path, tmp_path / "master-a/ci.credential") == []
        finally:
            # Masters left running by a page that did not finish.
            for running in tmp_path.glob("master-*/twistd.pid"):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(running.read_text()), signal.SIGKILL)
