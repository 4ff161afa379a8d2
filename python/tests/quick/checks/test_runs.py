"""A run counts its tests, and sums up its phases."""

from __future__ import annotations

import json
import sys

from tests.support.checkout import ROOT

SMALL = "python test_a.py::test_small"


def test_skips_are_grouped_by_cause_and_do_not_count_as_passed(checkout):
    checkout.results(("cluster a::b", "passed"), (SMALL, "skipped", 0, "no root"))
    checkout.write({"run/skips": "a::b\tno root\n"})
    said = checkout.checks("summary", "1", "0")
    assert f"2 skipped: no root\n    cluster a::b\n    {SMALL}\n" in said
    assert said.endswith("ok: 0 passed, 0 failed, 2 skipped in 1s\n")


def test_cargo_test_fails_if_its_filter_matches_nothing(checkout):
    manifest = '[package]\nname = "few"\nedition = "2024"\n[workspace]\n'
    checkout.write({"Cargo.toml": manifest, "src/lib.rs": "#[test] fn races() {}"})
    assert "no tests to run" in checkout.checks("cargo-test", "--lib", "racse", code=1)
    checkout.checks("cargo-test", "--lib", "races")
    assert "ok: 1 passed" in checkout.checks("summary", "1", "0")


def built(checkout, **programs):
    """The arguments that run these shell scripts as executables of tests."""
    artifacts, source = [], str(checkout.root / "run/src/lib.rs")
    checkout.write({"run/Cargo.toml": 'package.name = "few"'})
    for name, text in programs.items():
        checkout.write({name: f"#!/bin/sh\n{text}\n"})
        (checkout.root / name).chmod(0o755)
        artifact = {
            "executable": str(checkout.root / name),
            "profile": {"test": name != "holdfast"},
            "target": {"name": name, "src_path": source},
            "manifest_path": str(checkout.root / "run/Cargo.toml"),
        }
        artifacts.append(json.dumps(artifact) + "\n")
    checkout.write({"built": "".join(artifacts * 2)})
    return "built-tests", "built"


def test_built_tests_run_in_their_crates_and_leave_out_the_system_tier(checkout):
    cluster = 'echo "test $1${PWD##*/} ... ok"; echo test result: ok. 1 passed'
    broken, empty = "echo test broken ... FAILED; exit 101", "echo test result: ok. 0 passed"
    assert "no tests to run" in checkout.checks(*built(checkout, holdfast="exit 2"), code=1)
    said = checkout.checks(*built(checkout, it=broken, cluster=cluster), code=1)
    assert said.count("test quick::run ... ok") == 1
    assert "FAILED: 1 passed, 1 failed" in checkout.checks("summary", "1", "1")
    checkout.checks(*built(checkout, holdfast="exit 2", empty=empty, cluster=cluster))
    assert "no tests to run" in checkout.checks(*built(checkout, cluster=empty), code=1)


def test_the_others_run_beside_the_cluster_tests_and_split_no_report(checkout):
    wait = "until [ -e {} ]; do sleep 0.05; done".format
    programs = built(
        checkout,
        first=f"{wait('begun')}; echo test a ... ok",
        second="touch ended",
        cluster=f"echo failures:; touch begun; {wait('ended')}; echo why; exit 101",
    )
    assert "failures:\nwhy\n" in checkout.checks(*programs, code=1)


def test_timed_executables_run_one_at_a_time(checkout):
    alone = "mkdir busy && sleep 0.3 && rmdir busy"
    checkout.checks(*built(checkout, first=alone, second=alone), HOLDFAST_SCALE="timed")


def test_last_line_says_what_was_left_out(checkout):
    assert checkout.checks("summary", "1", "0").endswith("0 skipped in 1s\n")
    checkout.write({"run/left-out": "the rest\n"})
    assert checkout.checks("summary", "1", "0").endswith("0 skipped in 1s; left out: the rest\n")


def test_phase_has_the_cpu_time_of_its_processes_and_keeps_its_status(checkout):
    del checkout.environment["HOLDFAST_RUN"]
    checkout.environment["CARGO_TARGET_DIR"] = str(checkout.root)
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
