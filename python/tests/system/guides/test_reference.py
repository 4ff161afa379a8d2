"""The pages of docs/reference are what scripts/dev/reference generates from this checkout."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.support.checkout import ROOT, binary


def test_the_references_are_up_to_date() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "reference", binary(), "--check"],
        cwd=ROOT / "scripts/dev/lib",
        # Both change the program's help, and must not change the pages.
        env={**os.environ, "COLUMNS": "40", "HOLDFAST_TIMEOUT": "7s"},
        capture_output=True,
        encoding="utf-8",
    )
    assert done.returncode == 0, done.stderr
