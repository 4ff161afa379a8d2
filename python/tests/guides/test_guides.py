"""The guides that need only the package. The others run with the tests of their subject."""

from __future__ import annotations

import pytest

from tests.support.checkout import ROOT
from tests.support.guide import Guide, blocks

HERE = ["asyncio", "stm"]
ELSEWHERE = ["buildbot", "buildbot-separate", "gc3pie", "rust"]


@pytest.mark.parametrize("name", HERE)
def test_all_blocks_of_the_guide_run(name: str, guide: Guide) -> None:
    for block in blocks(ROOT / "docs" / f"guide-{name}.md"):
        guide.run(block)


def test_no_guide_is_left_out() -> None:
    pages = {page.stem for page in (ROOT / "docs").glob("guide-*.md")}
    assert pages <= {f"guide-{name}" for name in HERE + ELSEWHERE}
