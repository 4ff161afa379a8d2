"""The GC3Pie guide runs, in environments that have GC3Pie."""

from __future__ import annotations

import sys
from importlib import metadata
from pathlib import Path

import pytest

from tests.support.checkout import ROOT, binary
from tests.support.guide import Guide, blocks
from tests.support.local import planned_cluster
from tests.support.tls import files_with_secret


def is_installed() -> bool:
    """Whether the package is in this environment, as scripts/dev/test-python installs it."""
    try:
        return bool(metadata.distribution("holdfast-cluster"))
    except metadata.PackageNotFoundError:
        return False


@pytest.mark.usefixtures("local_backend")
def test_all_blocks_of_the_guide_run(tmp_path):
    programs = Path(sys.executable).parent
    with planned_cluster() as cluster:
        environment = {**cluster.environment, "HOME": str(tmp_path)}
        reader = (str(programs / "holdfast"), sys.executable, "") if is_installed() else (binary(),)
        with Guide(tmp_path, cluster.endpoints, environment, *reader) as guide:
            if not is_installed():
                launcher = tmp_path / ".tools/holdfast-gc3"
                script = ROOT / "python/data/scripts/holdfast-gc3"
                launcher.write_text(f'#!/bin/sh\nexec "{sys.executable}" "{script}" "$@"\n')
                launcher.chmod(0o755)
            for block in blocks(ROOT / "docs/guides/gc3pie.md"):
                guide.run(block)
    assert files_with_secret(tmp_path, tmp_path / "jobs.credential") == []
