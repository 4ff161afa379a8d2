"""``HOLDFAST_BINARY`` names the program, and its older name counts only without it."""

from __future__ import annotations

import os
import subprocess

import pytest

from tests.support.checkout import ROOT


@pytest.mark.parametrize(("name", "older_name"), [("echo", "false"), ("", "echo")])
def test_the_cluster_script_runs_the_named_program(name: str, older_name: str) -> None:
    environment = {**os.environ, "HOLDFAST_BINARY": name, "HOLDFAST_BIN": older_name}
    said = subprocess.check_output([ROOT / "scripts/cluster", "down"], env=environment, text=True)
    assert said == "down\n"
