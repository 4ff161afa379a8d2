"""A site's own code works as on stock Buildbot. The scenarios are in the files beside this."""

# guarantee: custom-code-runs-unchanged

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from tests.support.scale import scale

from .layouts import SETTINGS, STOCK, SUPERVISED

IN_CI = [SUPERVISED, "separate-standby"]
LAYOUTS = {
    "one_master.AsOnStock": scale([STOCK, SUPERVISED, *SETTINGS], IN_CI),
    "one_master.BeyondStock": [SUPERVISED],
    "two_masters.AnyStandby": scale([*IN_CI, "shared-standby"], IN_CI),
    "two_masters.OneDatabase": scale([SUPERVISED, "shared-standby"], [SUPERVISED]),
}


def scenarios():
    """Reads their names from the source, because Buildbot's harness patches its importer."""
    for path, layouts in LAYOUTS.items():
        module, kind = path.split(".")
        body = ast.parse(Path(__file__).with_name(f"{module}.py").read_text()).body
        [case] = (one for one in body if isinstance(one, ast.ClassDef) and one.name == kind)
        methods = [one.name for one in case.body if isinstance(one, ast.AsyncFunctionDef)]
        yield from ((layout, f"{path}.{name}") for layout in layouts for name in methods)


@pytest.mark.parametrize(("layout", "scenario"), list(scenarios()))
def test_scenario(trials, layout, scenario):
    assert trials.errors(layout, f"{__package__}.{scenario}") == []
