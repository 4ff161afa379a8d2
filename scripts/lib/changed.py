#!/usr/bin/env python3
"""Selects the tests for what differs between a commit and the working tree.

usage: scripts/lib/changed.py COMMIT

Each line of the output is a kind and a value:

    cluster MODULE      a module of the cluster tests to run
    python PATH         Python tests to run
    new-rust NAME       a Rust test that is new or changed
    new-python ID       a Python test that is new or changed
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

CLUSTER_TESTS = "cluster-tests/tests/"
SOURCE = re.compile(r"(proto|machine|node|client|cli|cluster-tests)/src/|Cargo\.(toml|lock)")
# Each matches the whole text of one test, with its attributes or decorators.
RUST_TEST = re.compile(
    r"^( *)#\[(?:tokio::)?test\b.*?\bfn (?P<name>\w+).*?^\1\}", re.MULTILINE | re.DOTALL
)
PYTHON_TEST = re.compile(
    r"^(?:@.*\n(?:[ )\]].*\n)*)*(?:async )?def (?P<name>test_\w+).*\n(?:(?:[ )].*)?\n)*",
    re.MULTILINE,
)


def main(base: str) -> None:
    """Prints the selection."""
    listed = git("diff", "--name-only", "-z", base)
    listed += git("ls-files", "-z", "--others", "--exclude-standard")
    topics = read_topics()
    selected: set[tuple[str, str]] = set()
    for path in filter(None, listed.split("\0")):
        selected.update(map(place, tests_of(path, topics)))
        if Path(path).is_file() and path.endswith((".rs", ".py")):
            selected.update(changed_tests(path, base))
    folders = [value + "/" for kind, value in selected if kind == "python"]
    for kind, value in sorted(selected):
        if kind != "python" or not value.startswith(tuple(folders)):
            print(kind, value)


def read_topics() -> dict[str, list[str]]:
    """The tests for each pattern. A test that does not exist is an error."""
    lines = Path(__file__).with_name("topics.txt").read_text().splitlines()
    rows = [line.split() for line in lines if line.strip() and not line.startswith("#")]
    for test in (test for row in rows for test in row[1:]):
        paths = (f"python/{test}", f"{CLUSTER_TESTS}{test}", f"{CLUSTER_TESTS}{test}.rs")
        if not any(Path(path).exists() for path in paths):
            sys.exit(f"scripts/lib/topics.txt names {test}, which does not exist")
    return {row[0]: row[1:] for row in rows}


def tests_of(path: str, topics: dict[str, list[str]]) -> list[str]:
    """The tests for a changed file, spelt as in topics.txt."""
    file = Path(path)
    if path.startswith(CLUSTER_TESTS) and file.is_file():
        module = file.relative_to(CLUSTER_TESTS)
        # A file without tests serves those of its folder, or all of them.
        for owner in (module.with_suffix(""), module.parent):
            if has_tests(Path(CLUSTER_TESTS, owner)) and owner != Path():
                return [str(owner)]
        return topics["default"]
    if re.match(r"python/tests/(?!support/)\w+/", path) and file.is_file():
        is_test = file.name.startswith("test_")
        return [str((file if is_test else file.parent).relative_to("python"))]
    patterns = (pattern for pattern in topics if pattern not in ("default", "always"))
    found = [test for pattern in patterns if re.search(pattern, path) for test in topics[pattern]]
    if SOURCE.match(path):
        return (found or topics["default"]) + topics["always"]
    return found


def has_tests(module: Path) -> bool:
    """Whether a Rust module, as a file or a folder, contains a test."""
    files = [module.with_suffix(".rs"), *module.glob("*.rs")]
    return any(file.is_file() and RUST_TEST.search(file.read_text()) for file in files)


def place(test: str) -> tuple[str, str]:
    """The kind of a test of topics.txt, and its name for the runner."""
    if test.startswith("tests/"):
        return "python", f"python/{test}"
    return "cluster", test.replace("/", "::")


def changed_tests(path: str, base: str) -> Iterator[tuple[str, str]]:
    """The tests in a file whose text is not in the same file of the commit."""
    # The simulation repeats itself exactly, so load changes nothing.
    if path.startswith("cluster-tests/sim/"):
        return
    before = git("show", f"{base}:{path}") if git("ls-tree", base, "--", path) else ""
    is_rust = path.endswith(".rs")
    for test in (RUST_TEST if is_rust else PYTHON_TEST).finditer(Path(path).read_text()):
        if test[0].rstrip() not in before:
            name = test["name"]
            yield ("new-rust", name) if is_rust else ("new-python", f"{path}::{name}")


def git(*arguments: str) -> str:
    """The output of a git command. If it fails, so does this program, after git's own message."""
    done = subprocess.run(["git", *arguments], stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(2)
    return done.stdout


if __name__ == "__main__":
    main(*sys.argv[1:])
