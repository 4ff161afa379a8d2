"""Runs Rust tests, and records their results. A run without a test fails."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from checks import runs
from checks.runs import Result

_KINDS = {"holdfast-cluster-tests::cluster": "cluster", "holdfast-sim::sim": "sim"}


def nextest(profile: str, arguments: list[str]) -> int:
    """Runs the tests that the arguments select, with a profile of nextest."""
    with tempfile.TemporaryDirectory() as scratch:
        config, report = Path(scratch, "nextest.toml"), Path(scratch, "junit.xml")
        config.write_text(f"profile.{profile}.junit.path = {json.dumps(str(report))}\n")
        command = ["cargo", "nextest", "run", "--tool-config-file", f"holdfast:{config}"]
        code = subprocess.call([*command, *arguments])
        cases = ElementTree.parse(report).findall(".//testcase") if report.exists() else []
    for case in (case for case in cases if case.find("skipped") is None):
        executable = case.attrib["classname"].partition("::bin/")[0]
        test = f"{_KINDS.get(executable, f'unit {executable}')} {case.attrib['name']}"
        outcome = "failed" if {"failure", "error"} & {child.tag for child in case} else "passed"
        runs.record("results", [Result(test, outcome, float(case.get("time", 0)))])
    return code


def cargo_test(arguments: list[str]) -> int:
    """Runs tests without nextest: doctests, and tests that share a process. Records no times."""
    kind = "doc" if "--doc" in arguments else "rust"
    return _run(["cargo", "test", "--no-fail-fast", *arguments], kind)


def built_tests(messages: Path) -> int:
    """Runs the quick tier of the executables that Cargo's JSON messages name, without Cargo."""
    artifacts = map(json.loads, messages.read_text("utf-8").splitlines())
    codes = []
    for one in artifacts:
        if one.get("executable") and one["profile"]["test"]:
            tier = ["quick::"] if one["target"]["name"] == "cluster" else []
            with contextlib.chdir(Path(one["manifest_path"]).parent):
                print(f"Running {one['executable']}", flush=True)
                codes.append(_run([one["executable"], *tier], "rust", may_be_empty=not tier))
    if not codes:
        sys.exit("error: no tests to run")
    return int(any(codes))


def _run(command: list[str], kind: str, *, may_be_empty: bool = False) -> int:
    count = 0
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, errors="replace") as tests:
        for line in tests.stdout or ():
            print(line, end="", flush=True)
            count += bool(re.match(r"test result: ok\. [1-9]", line))
            if ended := re.match(r"test (.+?)(?: - should panic)? \.\.\. (ok|FAILED)$", line):
                test = f"{kind} {ended[1]}"
                runs.record("results", [Result(test, "passed" if ended[2] == "ok" else "failed")])
    if not (count or tests.returncode or may_be_empty):
        sys.exit("error: no tests to run")
    return tests.returncode
