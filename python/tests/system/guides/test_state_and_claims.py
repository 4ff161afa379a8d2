"""The commands of docs/guides/state-and-claims.md run as typed, on three nodes."""

from __future__ import annotations

import shutil

from tests.support.checkout import ROOT
from tests.support.guide import Guide, blocks


def test_all_blocks_of_the_guide_run(guide: Guide) -> None:
    del guide.environment["HOLDFAST_ENDPOINTS"]
    shutil.copy(ROOT / "examples/poll-git.sh", guide.directory)
    for block in blocks(ROOT / "docs/guides/state-and-claims.md"):
        guide.run(block)
