"""The Python of README.md runs; cluster-tests/tests/readme.rs runs the rest of it."""

from __future__ import annotations

from tests.support.checkout import ROOT
from tests.support.cluster import Cluster
from tests.support.guide import Guide, blocks


def test_the_python_of_the_readme_runs(cluster: Cluster, guide: Guide) -> None:
    cluster.up()
    found = [block for block in blocks(ROOT / "README.md") if block.language == "python"]
    assert found
    for block in found:
        guide.run(block)
