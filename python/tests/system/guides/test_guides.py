"""The guides that need only the package. The others run with the tests of their subject."""

from __future__ import annotations

import pytest

from tests.support.checkout import ROOT
from tests.support.guide import Guide, blocks

HERE = ["python", "mirrors", "stored-objects", "transactions"]
ELSEWHERE = ["separate-databases", "state-and-claims", "lifetimes-and-commits", "gc3pie", "http"]


@pytest.mark.parametrize("name", HERE)
def test_all_blocks_of_the_guide_run(name: str, guide: Guide) -> None:
    for block in blocks(ROOT / f"docs/guides/{name}.md"):
        guide.run(block)


def test_no_guide_that_shows_results_is_left_out() -> None:
    pages = [*ROOT.glob("docs/guides/*.md"), *ROOT.glob("docs/buildbot/*.md")]
    with_results = {page.stem for page in pages if "#=>" in page.read_text()}
    assert set(HERE) <= with_results <= set(HERE + ELSEWHERE)
