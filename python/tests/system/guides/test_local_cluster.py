"""The commands of docs/start/local-cluster.md run as typed, on two clusters."""

from __future__ import annotations

import subprocess

from tests.support.checkout import ROOT
from tests.support.guide import Guide, blocks


def test_all_blocks_of_the_page_run(guide: Guide) -> None:
    del guide.environment["HOLDFAST_ENDPOINTS"]
    try:
        for block in blocks(ROOT / "docs/start/local-cluster.md"):
            guide.run(block)
    finally:
        # The fixture stops only the first cluster. If the page has removed this one, `down` fails.
        down = ["holdfast", "down", "--name", "staging"]
        subprocess.run(down, env=guide.environment, capture_output=True)
