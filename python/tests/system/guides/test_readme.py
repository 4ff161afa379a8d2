"""The Python of README.md runs; system/repository/readme.rs in cluster-tests runs the rest."""

from __future__ import annotations

from tests.support.checkout import ROOT
from tests.support.cluster import run_holdfast
from tests.support.guide import Guide, blocks
from tests.support.local import Planned


def test_the_python_of_the_readme_runs(cluster: Planned, guide: Guide) -> None:
    run_holdfast(cluster.environment, "up", "--base-port", cluster.endpoints[0].split(":")[1])
    found = [block for block in blocks(ROOT / "README.md") if block.language == "python"]
    assert found
    for block in found:
        guide.run(block)
