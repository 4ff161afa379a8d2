"""Runs Rust tests, and records their results. A run without a test fails."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

from checks import runs, source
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
    """Runs the quick tier of the executables that Cargo's JSON messages name, without Cargo.

    The cluster tests take as long as all others together, and mostly wait. So the others run
    beside them, one executable at a time. A timed test has the machine to itself.
    """
    artifacts = map(json.loads, messages.read_text("utf-8").splitlines())
    found = {x["executable"]: x for x in artifacts if x.get("executable") and x["profile"]["test"]}
    if not found:
        sys.exit("error: no tests to run")
    ordered = sorted(found.values(), key=lambda one: one["target"]["name"] != "cluster")
    with ThreadPoolExecutor(1 if os.environ.get("HOLDFAST_SCALE") else 2) as pool:
        return int(any(list(pool.map(_run_built, ordered))))


def _run_built(artifact: dict[str, Any]) -> int:
    tier = ["quick::"] if artifact["target"]["name"] == "cluster" else []
    crate = Path(artifact["manifest_path"]).parent
    print(f"Running {artifact['executable']}\n", end="", flush=True)
    kind = source.kind_of(Path(artifact["target"]["src_path"]))
    return _run([artifact["executable"], *tier], kind, cwd=crate, may_be_empty=not tier)


def _run(
    command: list[str], kind: str, *, cwd: Path | None = None, may_be_empty: bool = False
) -> int:
    count, failures = 0, ""
    with subprocess.Popen(
        command, cwd=cwd, stdout=subprocess.PIPE, text=True, errors="replace"
    ) as tests:
        for line in tests.stdout or ():
            # The report of failures is printed in one piece, without lines of other executables.
            if line.startswith("test result: ") or not (failures or line == "failures:\n"):
                print(failures + line, end="", flush=True)
                failures = ""
            else:
                failures += line
            count += bool(re.match(r"test result: ok\. [1-9]", line))
            if ended := re.match(r"test (.+?)(?: - should panic)? \.\.\. (ok|FAILED)$", line):
                test = f"{kind} {ended[1]}"
                runs.record("results", [Result(test, "passed" if ended[2] == "ok" else "failed")])
    print(failures, end="", flush=True)
    if not (count or tests.returncode or may_be_empty):
        sys.exit("error: no tests to run")
    return tests.returncode
