"""The guide for a database on each master runs as typed, with the masters that it makes."""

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
    """Arguments of ``Guide``: the installed package, or as if that of this checkout were."""
    with contextlib.suppress(importlib.metadata.PackageNotFoundError):
        importlib.metadata.distribution("holdfast-cluster")
        return {"binary": str(Path(sys.executable).with_name("holdfast")), "libraries": ""}
    return {"binary": binary(), "libraries": site.env()["PYTHONPATH"]}


# It runs a dozen programs of Buildbot in turn; each block has the limit against hangs.
@pytest.mark.timeout(15 * HANG)
def test_all_blocks_of_the_guide_run(installed, tmp_path):
    with planned_cluster() as cluster:
        try:
            with Guide(tmp_path, cluster.endpoints, cluster.environment, **installed) as guide:
                for block in blocks(ROOT / "docs" / "guide-buildbot-separate.md"):
                    guide.run(block)
            assert files_with_secret(tmp_path, tmp_path / "master-a/ci.credential") == []
        finally:
            # Those of a page that was not worked through.
            for running in tmp_path.glob("master-*/twistd.pid"):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(running.read_text()), signal.SIGKILL)
