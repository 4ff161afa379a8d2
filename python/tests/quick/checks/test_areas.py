"""Extended tests run until their area is green, and a run counts what it leaves out."""

from __future__ import annotations

import json
import re
import sys

import pytest

from tests.support.checkout import ROOT

AREAS = """
[disks]
budget = 10
gate = ["python test_a.py::test_small"]
extended = ["python test_a.py"]
sources = ["store"]
"""
SMALL, LARGE = "python test_a.py::test_small", "python test_a.py::test_large"
GREEN = (SMALL, "passed"), (LARGE, "planned"), (LARGE, "passed")


@pytest.fixture(autouse=True)
def _files(checkout):
    checkout.write({".config/areas.toml": AREAS, "store/log.rs": "1"})


def runs_extended(checkout, extent="changed"):
    checkout.checks("plan", extent)
    return not json.loads(checkout.read("run/plan"))["python test_a.py"]


def end(checkout, *results):
    checkout.results(*results)
    checkout.checks("record-green")


def test_green_area_rests_until_it_changes_or_fails(checkout):
    assert runs_extended(checkout)
    end(checkout, *GREEN)
    checkout.write({"elsewhere": "", "store/__pycache__/a.pyc": ""})
    assert not runs_extended(checkout)
    assert runs_extended(checkout, "all")
    end(checkout, (LARGE, "failed"))
    assert runs_extended(checkout)
    # A change during the run was not tested.
    checkout.write({"store/log.rs": "2"})
    end(checkout, *GREEN)
    assert runs_extended(checkout)


@pytest.mark.parametrize("results", [GREEN[:2], [GREEN[0], (LARGE, "skipped")], []])
def test_incomplete_run_is_not_green(checkout, results):
    assert runs_extended(checkout)
    end(checkout, *results)
    assert runs_extended(checkout)


@pytest.mark.parametrize(("seconds", "is_over"), [(10, False), (11, True)])
def test_budget_counts_the_gate_and_fails_nothing(checkout, seconds, is_over):
    checkout.results((SMALL, "passed", seconds), (LARGE, "passed", 99))
    tables = checkout.checks("tables")
    assert re.search(rf"disks +1 +{seconds} +10 +1 +99", tables)
    assert ("OVER BUDGET" in tables) == is_over


def test_skips_are_grouped_by_cause_and_do_not_count_as_passed(checkout):
    checkout.results(("cluster a::b", "passed"), (SMALL, "skipped"))
    checkout.write({"run/skips": "a::b\tno root\npython/test_a.py::test_small\tno root\n"})
    assert f"2 skipped: no root\n    cluster a::b\n    {SMALL}\n" in checkout.checks("tables")
    assert checkout.checks("counts") == "0 passed, 0 failed, 2 skipped, 0 left out\n"


def test_pytest_follows_the_plan_and_counts_each_test_once(checkout):
    tests = (
        "import os, pytest\n"
        "def test_small(): pass\n"
        "def test_small_failure(): assert False\n"
        "def test_small_crash(): os._exit(1)\n"
        "def test_large(): pass\n"
        "@pytest.mark.full\n"
        "def test_small_proof(): pass\n"
    )
    checkout.write({"test_a.py": tests})
    assert not runs_extended(checkout, "gate")
    command = sys.executable, "-m", "pytest", "-p", "tests.support.selection", "-n", "2"
    files = {"HOLDFAST_PLAN": "run/plan", "HOLDFAST_RESULTS": "run/results"}
    checkout.run(*command, code=1, PYTHONPATH=str(ROOT / "python"), **files)
    assert checkout.checks("counts") == "1 passed, 2 failed, 0 skipped, 2 left out\n"


def test_rust_runner_follows_the_plan(checkout):
    tests = "#[test] fn a() { panic!() }\n#[test] fn ab() {}\n#[test] #[ignore] fn b() { panic!() }"
    manifest = '[package]\nname = "few"\nedition = "2024"\n[workspace]\n'
    plan = json.dumps({"unit a": "it rests", "unit ab": ""})
    checkout.write({"Cargo.toml": manifest, "src/lib.rs": tests, "run/plan": plan})
    checkout.run("cargo", "generate-lockfile", "--offline")
    checkout.checks("run-planned", "unit", "dev", "--lib", NEXTEST_PROFILE="default")
    assert checkout.checks("counts") == "1 passed, 0 failed, 0 skipped, 2 left out\n"


def test_renamed_test_of_the_gate_is_noticed(checkout):
    checkout.write({"python/test_a.py": "def test_tiny(): pass"})
    assert f"nothing matches {SMALL!r}" in checkout.checks("verify", code=1)
