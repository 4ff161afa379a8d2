"""Runs Rust tests as the plan says, with nextest or cargo test, and records their results."""

from __future__ import annotations

import json
import os
import re
import subprocess
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from checks import runs
from checks.runs import Result


def run_planned(runner: str, profile: str, targets: list[str]) -> int:
    """Runs the planned tests of these cargo targets, and returns the exit code."""
    plan = runs.read_plan()
    names = _listed(profile, targets)
    reasons = {name: runs.by_prefix(plan, f"{runner} {name}") or "" for name in names}
    if not os.environ.get("HOLDFAST_SCALE"):
        reasons |= dict.fromkeys(_listed(profile, targets, "--ignored"), runs.FULL_SIZE_ONLY)
    runs.record(
        Result(f"{runner} {name}", "left out" if reasons[name] else "planned", reason=reasons[name])
        for name in names
    )
    # nextest 0.9.143 ignores --skip beside --exact unless some test is named, so name the others.
    wanted = [name for name in names if not reasons[name]]
    return run(runner, profile, [*targets, "--", "--exact", *wanted]) if wanted else 0


def run(runner: str, profile: str, arguments: list[str]) -> int:
    """Runs the tests that the arguments select, and returns the exit code."""
    if os.environ.get("HOLDFAST_SCALE"):
        arguments = [*arguments, *([] if "--" in arguments else ["--"]), "--include-ignored"]
    nextest = subprocess.run(["cargo", "nextest", "--version"], capture_output=True, check=False)
    return (cargo_test if nextest.returncode else _nextest)(runner, profile, arguments)


def _environment() -> dict[str, str]:
    """Adds the number of parallel tests, unless the caller has chosen one."""
    script = Path(__file__).parents[1] / "parallel-tests"
    is_timed = bool(os.environ.get("HOLDFAST_SCALE"))
    threads = "1" if is_timed else subprocess.check_output([script], text=True).strip()
    return {"RUST_TEST_THREADS": threads, "NEXTEST_TEST_THREADS": threads, **os.environ}


def _listed(profile: str, targets: list[str], *options: str) -> list[str]:
    command = ["cargo", "test", "--quiet", "--locked", "--workspace", "--profile", profile]
    listed = subprocess.check_output([*command, *targets, "--", "--list", *options], text=True)
    return re.findall(r"^(.+): test$", listed, re.MULTILINE)


def _nextest(runner: str, profile: str, arguments: list[str]) -> int:
    with tempfile.TemporaryDirectory() as scratch:
        config, report = Path(scratch, "nextest.toml"), Path(scratch, "junit.xml")
        chosen = os.environ.get("NEXTEST_PROFILE", "default")
        config.write_text(f"profile.{chosen}.junit.path = {json.dumps(str(report))}\n")
        command = ["cargo", "nextest", "run", "--cargo-quiet", "--workspace"]
        command += ["--cargo-profile", profile, "--tool-config-file", f"holdfast:{config}"]
        code = subprocess.call([*command, *arguments], env=_environment())
        cases = ElementTree.parse(report).findall(".//testcase") if report.exists() else []
    runs.record(
        Result(
            f"{runner} {case.attrib['name']}",
            "failed" if {"failure", "error"} & {child.tag for child in case} else "passed",
            float(case.get("time", 0)),
        )
        for case in cases
        if case.find("skipped") is None
    )
    return code


def cargo_test(runner: str, profile: str, arguments: list[str]) -> int:
    """Runs tests without nextest: doctests, and tests that share a process. Records no times."""
    command = ["cargo", "test", "--no-fail-fast", "--workspace", "--profile", profile, *arguments]
    with subprocess.Popen(
        command, env=_environment(), stdout=subprocess.PIPE, text=True, errors="replace"
    ) as tests:
        for line in tests.stdout or ():
            print(line, end="", flush=True)
            if ended := re.match(r"test (.+?)(?: - should panic)? \.\.\. (ok|FAILED)$", line):
                test = f"{runner} {ended[1]}"
                runs.record([Result(test, "passed" if ended[2] == "ok" else "failed")])
    return tests.returncode
