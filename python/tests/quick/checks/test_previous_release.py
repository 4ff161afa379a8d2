"""The previous release's public tests run on the new package, and only listed ones may fail."""

from __future__ import annotations

import pytest

OLD_TESTS = """
import pytest
from holdfast import Client, _flavour
from holdfast.stm import Store
from holdfast.stm.queue import Queue

QUEUES = [Queue]

def helper(): return QUEUES
@pytest.fixture
def made(): return helper()

def test_one(): Client().__enter__()
def test_two(): Store()
def test_import(): _flavour
def test_attribute(client): client._life
def test_engine(client): client.engine
def test_fixture(made): pass
def test_repository(): pass
@pytest.mark.full
def test_long(): pass
"""
RULES = """
rust = []
python = ["tests/test_a.py::test_one", "tests/test_a.py::test_two"]
[left-out]
"tests/test_a.py::test_repository" = "judges the repository"
[differences]
"""
TEST_PYTHON = r"""#!/bin/sh
echo "ran $* with $(cat docs/guide.md) and $(cat python/holdfast/client.py), CI=$CI"
printf '{"test": "python %s", "outcome": "%s"}\n' "$1" passed "$2[a]" "$TWO" >"$HOLDFAST_RESULTS"
exit "${CODE:-0}"
"""
TWO = "tests/test_a.py::test_two"


@pytest.fixture
def source(checkout):
    """A checkout of 0.10.0, whose history has 0.9.0."""
    checkout.write(
        {
            ".gitignore": "/target\n/run\n",
            "docs/guide.md": "the old guide",
            "docs/reference/python.md": "## holdfast.stm\n",
            "python/holdfast/client.py": "the old package",
            "python/tests/test_a.py": OLD_TESTS,
        }
    )
    checkout.commit("docs python")
    checkout.write(
        {
            ".config/previous-release.toml": RULES,
            ".config/releases.txt": "# Releases\n0.8.0 missing\n0.9.0 HEAD\n0.10.0 missing\n",
            "Cargo.toml": '[workspace.package]\nversion = "0.10.0"\n',
            "docs/guide.md": "the new guide",
            "docs/operating/upgrading.md": "Two is now three.",
            "python/holdfast/client.py": "the new package",
            "python/tests/test_new.py": "def test_new(): pass",
            "scripts/dev/test-python": TEST_PYTHON,
            "target/debug/holdfast": "",
        }
    )
    (checkout.root / "scripts/dev/test-python").chmod(0o755)
    return checkout


def run(source, outcome, reason=None, **more):
    listed = f'"{TWO}" = "{reason}"' if reason else ""
    source.write({".config/previous-release.toml": RULES + listed})
    return source.checks("previous-release", "python", TWO=outcome, **more)


def test_only_public_tests_run_with_old_guides_and_the_new_package(source):
    said = run(source, "passed", CI="")
    assert f"ran tests/test_a.py::test_one {TWO} with the old guide and the new package" in said
    assert "CI=true" in said
    assert "0.9.0, python: 2 passed" in said


def test_listed_difference_may_fail(source):
    run(source, "failed", "Two is now three", CODE="1")


@pytest.mark.parametrize(
    ("outcome", "reason", "problem"),
    [
        ("failed", None, f"failed: {TWO}[a]"),
        ("skipped", None, f"skipped: {TWO}[a]"),
        ("planned", None, f"did not run: {TWO}"),
        ("passed", "Two is now three", "no longer occurs"),
        ("failed", "Two is now four", "does not say 'Two is now four'"),
    ],
)
def test_any_other_outcome_fails_the_run(source, outcome, reason, problem):
    assert problem in run(source, outcome, reason, code=1)


def test_runner_that_fails_without_a_failed_test_fails_the_run(source):
    assert "exit code 3" in run(source, "passed", CODE="3", code=1)


def test_entry_that_matches_nothing_fails_the_run(source):
    source.write({".config/previous-release.toml": RULES.replace("::test_two", "::test_three")})
    said = source.checks("previous-release", "python", TWO="passed", code=1)
    assert "nothing matches 'tests/test_a.py::test_three'" in said
