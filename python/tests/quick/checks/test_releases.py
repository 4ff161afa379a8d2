"""``.ci/run`` gets the previous release or says why it cannot, and fails if a phase fails."""

from __future__ import annotations

import re

import pytest

from tests.support.checkout import RELEASES, ROOT

REAL = [
    ".ci/run",
    ".config/releases.txt",
    "scripts/dev/old-binaries",
    "scripts/dev/lib/needs.sh",
    "scripts/dev/lib/phases.bash",
    "scripts/dev/lib/rust.bash",
]
STAND_INS = {
    "scripts/dev/lib/packages": "",
    "scripts/dev/lib/parallel-tests": "",
    "scripts/dev/lib/run_checks.py": "",
    "scripts/dev/lib/slowness.py": "",
    "scripts/dev/verify": "echo first build",
    "scripts/test": """
        set -o pipefail && . scripts/dev/lib/phases.bash
        echo "tests: optional=$HOLDFAST_RELEASES_OPTIONAL"
        phase newcomer sh -c "echo newcomer $2 && [ '$BROKEN' != newcomer ]"
        all_passed
    """,
    "target/debug/holdfast": 'echo "holdfast $1" && [[ $BROKEN != demo ]]',
    "bin/xz": 'cat "$3"',
    "bin/cargo": """
        [[ $1 == build ]] || exit 0
        mkdir -p "$7/release" && printf built >"$7/release/holdfast"
    """,
}
VERSIONS = list(RELEASES)
LAST = VERSIONS[-1]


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


def add_history(source, versions):
    source.commit("bin")
    for version in versions:
        source.run("git", "branch", RELEASES[version])


def add_archives(source, versions):
    source.write(
        {f"../shared/released/{RELEASES[one]}.holdfast.xz": "unpacked" for one in versions}
    )


def provided(source):
    return {one.parent.name: one.read_text() for one in source.root.glob("target/*/*/holdfast")}


def test_with_archives_only_the_last_release_is_unpacked(source):
    add_archives(source, VERSIONS)
    assert "tests: optional=\n" in source.run(".ci/run")
    assert provided(source) == {LAST: "unpacked"}


def test_with_archives_a_release_that_cannot_be_had_fails_the_run(source):
    add_archives(source, VERSIONS[:-1])
    assert f"left out {LAST}" in source.run(".ci/run", code=1)


def test_without_archives_only_the_last_release_is_built(source):
    add_history(source, VERSIONS)
    said = source.run(".ci/run")
    assert provided(source) == {LAST: "built"}
    assert "left out" not in said
    assert "tests: optional=true\n" in said


@pytest.mark.parametrize(("is_clone", "remedy"), [(True, "--unshallow"), (False, "git clone")])
def test_without_history_the_remedy_comes_first_and_all_else_runs(source, is_clone, remedy):
    if is_clone:
        add_history(source, [])
    before, after = source.run(".ci/run").split("first build")
    assert re.findall(rf"left out ([\d.]+).*{remedy}", before) == [LAST]
    assert "tests: optional=true\n" in after


@pytest.mark.parametrize("phase", ["demo", "newcomer"])
def test_failed_last_phase_fails_the_run(source, phase):
    said = source.run(".ci/run", code=1, BROKEN=phase, CI="true")
    assert re.search(r"tests: .*newcomer --newcomer", said, re.DOTALL)
