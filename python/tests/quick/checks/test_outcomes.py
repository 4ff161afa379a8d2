"""No test is skipped silently, and skips and failures are reported to the scripts."""

from __future__ import annotations

import sys

from tests.support.checkout import ROOT

FILES = {
    "test_module.py": "import pytest\npytest.importorskip('absent', reason='no such module')\n",
    "test_some.py": (
        "import pytest\n"
        "def test_passes(tmp_path): assert tmp_path.is_relative_to(tmp_path.cwd())\n"
        "def test_skips(): pytest.skip('no\\ttool')\n"
        "def test_fails(): assert 1 + 1 == 3\n"
    ),
}


def run(checkout, *options: str, **variables: str) -> str:
    """Runs pytest on ``FILES``, and returns the summary of the scripts."""
    checkout.write(FILES)
    command = sys.executable, "-m", "pytest", "-p", "tests.support.outcomes", *options
    # In the shared TMPDIR, pytest would end by deleting the files of earlier runs.
    checkout.environment.update(PYTHONPATH=str(ROOT / "python"), TMPDIR=str(checkout.root))
    checkout.run(*command, code=1, HOLDFAST_RESULTS="run/results", **variables)
    return checkout.checks("summary", "1", "1")


def test_skips_failures_and_crashes_are_listed_once_whatever_the_workers(checkout) -> None:
    checkout.write({"test_crash.py": "import os\ndef test_crashes(): os._exit(1)\n"})
    said = run(checkout, "-n", "2", CI="")
    assert "FAILED: 1 passed, 2 failed, 2 skipped in" in said
    assert "1 skipped: no such module\n    python test_module.py\n" in said
    assert "1 skipped: no tool\n    python test_some.py::test_skips\n" in said
    assert "test_some.py:4\n  assert (1 + 1) == 3\n    python test_some.py::test_fails\n" in said


def test_skips_fail_in_ci(checkout) -> None:
    said = run(checkout, "--continue-on-collection-errors", CI="true")
    assert "FAILED: 1 passed, 3 failed, 0 skipped in" in said
    for reason in ("no such module", "no tool"):
        assert f"skipped, which is a failure under CI=true: {reason}" in said
