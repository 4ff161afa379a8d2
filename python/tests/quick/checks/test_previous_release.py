"""The previous release's public tests run on the new package, and only listed ones may fail."""

from __future__ import annotations

import os
import re
import sys

import pytest

from tests.support.checkout import ROOT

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
transcripts = ["transcripts::"]
python = ["tests/test_a.py::test_one", "tests/test_a.py::test_two"]
[left-out]
"tests/test_a.py::test_repository" = "judges the repository"
[differences.transcripts]
[differences.python]
"""
TEST_PYTHON = r"""#!/bin/sh
echo "ran $* with $(cat docs/guide.md) and $(cat python/holdfast/client.py), CI=$CI"
printf '{"test": "python %s", "outcome": "%s"}\n' "$1" passed "$2[a]" "$TWO" >"$HOLDFAST_RESULTS"
exit "${CODE:-0}"
"""
TRANSCRIPT = """# A comment.
$ holdfast get  # exit 1
! error[not-found]: it is absent
$ holdfast list \\
>   -o jsonl; echo exit $?
| {"items": [{"key": "a", "size": 1}], "schema": "holdfast.list/v1"}
|   "purged": false,
| exit 0
! { "code": "slow", "what": "it is slow", "schema": "holdfast.error/v1" }
"""
CARGO = """#!/bin/sh
[ -z "$NOW" ] || [ -z "$UPDATE_GOLDENFILES" ] || printf %s "$NOW" >cluster-tests/tests/a.txt
printf 'test transcripts::a ... ok\\ntest result: ok. 1 passed\\n'
"""
TWO = "tests/test_a.py::test_two"


@pytest.fixture
def source(checkout):
    """A checkout of 0.10.0, whose history has 0.9.0."""
    checkout.write(
        {
            ".gitignore": "/target\n/run\n",
            "cluster-tests/tests/a.txt": TRANSCRIPT,
            "docs/guide.md": "the old guide",
            "docs/openapi.json": "{}",
            "docs/reference/python.md": "## holdfast.stm\n",
            "python/holdfast/_moved.py": "",
            "python/holdfast/client.py": "the old package",
            "python/holdfast/public.py": "",
            "python/tests/support/internals.py": "the old names",
            "python/tests/test_a.py": OLD_TESTS,
        }
    )
    checkout.commit("cluster-tests docs python")
    for name in ("_moved.py", "public.py"):
        (checkout.root / "python/holdfast" / name).unlink()
    checkout.write(
        {
            ".config/previous-release.toml": RULES,
            ".config/releases.txt": "# Releases\n0.8.0 missing\n0.9.0 HEAD\n0.10.0 missing\n",
            "Cargo.toml": '[workspace.package]\nversion = "0.10.0"\n',
            "docs/guide.md": "the new guide",
            "CHANGELOG.md": "Two is now three.",
            "python/holdfast/__init__.py": "",
            "python/holdfast/_layer/moved.py": "",
            "python/holdfast/_layer/public.py": "",
            "python/holdfast/client.py": "the new package",
            "python/tests/support/internals.py": "the new names",
            "python/tests/test_new.py": "def test_new(): pass",
            "scripts/dev/test-python": TEST_PYTHON,
            "target/bin/cargo": CARGO,
            "target/debug/holdfast": "",
        }
    )
    for name in ("scripts/dev/test-python", "target/bin/cargo"):
        (checkout.root / name).chmod(0o755)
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


def test_an_old_test_takes_an_upgrade_step_of_the_changelog(source):
    def stepped(old, step, code):
        entry = f'file = "docs/guide.md"\nold = "{old}"\nnew = "mended"\nstep = "{step}"'
        source.write({".config/previous-release.toml": f"{RULES}\n[[steps.python]]\n{entry}"})
        return source.checks("previous-release", "python", TWO="passed", code=code)

    assert "with the mended guide" in stepped("old", "Two is now three", 0)
    assert "does not contain 'older'" in stepped("older", "Two is now three", 1)
    assert "does not say 'Two is now four'" in stepped("old", "Two is now four", 1)


def test_runner_that_fails_without_a_failed_test_fails_the_run(source):
    assert "exit code 3" in run(source, "passed", CODE="3", code=1)


def test_entry_that_matches_nothing_fails_the_run(source):
    source.write({".config/previous-release.toml": RULES.replace("::test_two", "::test_three")})
    said = source.checks("previous-release", "python", TWO="passed", code=1)
    assert "nothing matches 'tests/test_a.py::test_three'" in said


def test_private_modules_may_move_and_public_ones_may_not(source):
    run(source, "passed")
    copy = "target/previous-release/python/python"
    check = "from holdfast import _moved; from holdfast._layer import moved; assert moved is _moved"
    source.run(sys.executable, "-c", check, PYTHONPATH=copy)
    assert not (source.root / copy / "holdfast/public.py").exists()
    assert source.read(f"{copy}/tests/support/internals.py") == "the new names"


def test_only_one_shared_file_imports_private_names():
    tests = ROOT / "python/tests"
    private = re.compile(
        r"^\s*(from|import) holdfast(\.\S+)?(\.| import (.*, )?)_[a-z]", re.MULTILINE
    )
    shared = [*tests.glob("support/**/*.py"), *tests.rglob("conftest.py")]
    assert [one.name for one in shared if private.search(one.read_text())] == ["internals.py"]


def transcribed(source, now, **more):
    path = f"{source.root}/target/bin:{os.environ['PATH']}"
    return source.checks("previous-release", "transcripts", NOW=now, PATH=path, **more)


def test_transcript_may_change_its_wording_and_gain_fields(source):
    now = TRANSCRIPT.replace("it is", "they are").replace('"size"', '"new": 1, "size"')
    assert "0.9.0, transcripts: 3 passed" in transcribed(source, now + "! a note\n")


@pytest.mark.parametrize(
    ("old", "new", "line"),
    [
        ("# exit 1", "# exit 2", 2),
        ("  # exit 1", "", 2),
        ("not-found", "absent", 2),
        ("exit $?", "exit $?  # exit 1", 4),
        ("exit 0", "exit 5", 4),
        ('"size"', '"bytes"', 4),
        ('"size": 1', '"size": true', 4),
        ("1}]", "1}, {}]", 4),
        ("false", "true", 4),
        ('"what"', '"text"', 4),
    ],
)
def test_changed_fact_of_a_transcript_fails_the_run(source, old, new, line):
    said = transcribed(source, TRANSCRIPT.replace(old, new), code=1)
    assert re.findall("^failed: (.*)", said, re.MULTILINE) == [f"a.txt:{line}:"]


def test_transcript_that_was_not_recorded_fails_the_run(source):
    assert "failed: a.txt\n" in transcribed(source, "", code=1)


def test_listed_command_of_a_transcript_must_differ(source):
    listed = RULES.replace("transcripts]", 'transcripts]\n"a.txt:2:" = "Two is now three"')
    source.write({".config/previous-release.toml": listed})
    transcribed(source, TRANSCRIPT.replace("# exit 1", "# exit 2"))
    assert "no longer occurs" in transcribed(source, TRANSCRIPT, code=1)
