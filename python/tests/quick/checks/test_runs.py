"""A run follows its plan, and counts what it skips and leaves out."""

from __future__ import annotations

import json
import sys

from tests.support.checkout import ROOT

SMALL = "python test_a.py::test_small"


def test_skips_are_grouped_by_cause_and_do_not_count_as_passed(checkout):
    checkout.results(("cluster a::b", "passed"), (SMALL, "skipped"))
    checkout.write({"run/skips": "a::b\tno root\npython/test_a.py::test_small\tno root\n"})
    assert f"2 skipped: no root\n    cluster a::b\n    {SMALL}\n" in checkout.checks("tables")
    assert checkout.checks("counts") == "0 passed, 0 failed, 2 skipped, 0 left out\n"


def test_pytest_follows_the_plan_and_counts_each_test_once(checkout):
    tests = (
        "import os, pytest\n"
        "def test_small(tmp_path): assert tmp_path.is_relative_to(os.getcwd())\n"
        "def test_small_failure(): assert False\n"
        "def test_small_crash(): os._exit(1)\n"
        "def test_large(): pass\n"
        "@pytest.mark.full\n"
        "def test_small_full(): pass\n"
    )
    plan = json.dumps({"python test_a.py": "it is in another part", SMALL: ""})
    checkout.write({"test_a.py": tests, "run/plan": plan})
    command = sys.executable, "-m", "pytest", "-p", "tests.support.selection", "-n", "2"
    files = {"HOLDFAST_PLAN": "run/plan", "HOLDFAST_RESULTS": "run/results"}
    # In the shared TMPDIR, pytest would end by deleting the files of earlier runs.
    checkout.environment["TMPDIR"] = str(checkout.root)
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


def test_phase_has_the_cpu_time_of_its_processes_and_keeps_its_status(checkout):
    del checkout.environment["HOLDFAST_RUN"]
    script = """
        set -euo pipefail && cd "$0" && . scripts/dev/lib/phases.bash
        spin="while __import__('time').process_time() < 1.1: pass"
        computes() { phase computes "$PYTHON" -c "$spin"; }
        waits() { phase waits sh -c 'sleep 1; exit 3'; }
        together computes waits
        passed computes && ! passed waits && ! all_passed
    """
    said = checkout.run("bash", "-c", script, ROOT, PYTHON=sys.executable)
    assert " 1 s of CPU  computes\n" in said
    assert " 0 s of CPU  waits  FAILED\n" in said
