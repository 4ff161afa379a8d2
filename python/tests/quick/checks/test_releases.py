"""``.ci/run`` gets the releases that it can, names the others, and ends with the demo."""

from __future__ import annotations

import re

import pytest

from tests.support.checkout import ROOT

REAL = [
    ".ci/run",
    "scripts/dev/old-binaries",
    "scripts/dev/lib/needs.sh",
    "scripts/dev/lib/phases.bash",
    "scripts/dev/lib/rust.bash",
]
STAND_INS = {
    "scripts/dev/lib/packages": "",
    "scripts/dev/lib/summary": "",
    "scripts/dev/verify": "echo first build",
    "scripts/test": """
        . scripts/dev/lib/phases.bash
        echo "tests: optional=$HOLDFAST_RELEASES_OPTIONAL"
        all_passed
    """,
    "target/debug/holdfast": 'echo "holdfast $1" && [[ $BROKEN != demo ]]',
    "bin/xz": 'cat "$3"',
    "bin/cargo": 'mkdir -p "$7/release" && printf built >"$7/release/holdfast"',
}
COMMITS = re.findall(r"\b[0-9a-f]{7}\b", (ROOT / "scripts/dev/old-binaries").read_text())


@pytest.fixture
def source(checkout):
    """A source tree without a history, in which nothing is compiled."""
    checkout.root /= "source"
    programs = {name: (ROOT / name).read_text() for name in REAL}
    programs |= {name: f"#!/usr/bin/env bash\n{text}\n" for name, text in STAND_INS.items()}
    checkout.write(programs)
    for name in programs:
        (checkout.root / name).chmod(0o755)
    del checkout.environment["HOLDFAST_RUN"]
    checkout.environment["PATH"] = f"{checkout.root}/bin:{checkout.environment['PATH']}"
    return checkout


def add_history(source, commits):
    source.commit("bin")
    for commit in commits:
        source.run("git", "branch", commit)


def add_archives(source, commits):
    source.write({f"../shared/released/{commit}.holdfast.xz": "unpacked" for commit in commits})


def provided(source):
    return {one.parent.name: one.read_text() for one in source.root.glob("target/*/*/holdfast")}


def test_with_archives_nothing_is_left_out(source):
    add_history(source, COMMITS)
    add_archives(source, COMMITS[1:])
    assert "tests: optional=\n" in source.run(".ci/run")
    assert provided(source) == {**dict.fromkeys(COMMITS, "unpacked"), COMMITS[0]: "built"}


def test_with_archives_a_release_that_cannot_be_had_fails_the_run(source):
    add_archives(source, COMMITS[:-1])
    assert f"left out {COMMITS[-1]}" in source.run(".ci/run", code=1)


def test_without_archives_only_the_last_release_is_built(source):
    add_history(source, COMMITS)
    said = source.run(".ci/run")
    assert provided(source) == {COMMITS[-1]: "built"}
    assert re.findall(r"left out (\w+)", said) == COMMITS[:-1]
    assert "tests: optional=true\n" in said


@pytest.mark.parametrize(("is_clone", "remedy"), [(True, "--unshallow"), (False, "git clone")])
def test_without_history_the_remedy_comes_first_and_all_else_runs(source, is_clone, remedy):
    if is_clone:
        add_history(source, [])
    before, after = source.run(".ci/run").split("first build")
    assert re.findall(rf"left out (\w+).*{remedy}", before) == COMMITS
    assert "tests: optional=true\n" in after


def test_failed_demo_fails_the_run(source):
    said = source.run(".ci/run", code=1, BROKEN="demo")
    assert re.search(r"tests: .*holdfast demo", said, re.DOTALL)
