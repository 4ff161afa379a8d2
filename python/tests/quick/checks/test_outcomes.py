"""No test is skipped silently, and skips and failures are reported to the scripts."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.support.checkout import ROOT
from tests.support.scale import HANG

FILES = {
    "test_module.py": "import pytest\npytest.importorskip('absent', reason='no such module')\n",
    "test_some.py": (
        "import pytest\n"
        "def test_passes(tmp_path): assert tmp_path.is_relative_to(tmp_path.cwd())\n"
        "def test_skips(): pytest.skip('no\\ttool')\n"
        "def test_fails(): assert 1 + 1 == 3\n"
    ),
}


def run(directory: Path, *options: str, **variables: str) -> tuple[str, list[str], str]:
    """Runs pytest on ``FILES``; returns its last line, the skips and the failures."""
    for name, text in FILES.items():
        (directory / name).write_text(text)
    skips, failures = directory / "skips", directory / "failures"
    skips.touch()
    lists = {"HOLDFAST_SKIPS": str(skips), "HOLDFAST_FAILURES": str(failures)}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "tests.support.outcomes", *options],
        cwd=directory,
        # In the shared TMPDIR, pytest would end by deleting the files of earlier runs.
        env={"PYTHONPATH": str(ROOT / "python"), "TMPDIR": str(directory), **lists, **variables},
        capture_output=True,
        text=True,
        timeout=HANG,
    )
    assert done.returncode == 1, done.stdout + done.stderr
    return done.stdout.splitlines()[-1], skips.read_text().splitlines(), failures.read_text()


def test_skips_and_failures_are_listed_once_whatever_the_workers(tmp_path: Path) -> None:
    summary, skips, failures = run(tmp_path, "-n", "2")
    assert summary.startswith("1 failed, 1 passed, 2 skipped")
    assert skips == [
        "python/test_module.py\tno such module",
        "python/test_some.py::test_skips\tno tool",
    ]
    assert failures.splitlines() == [
        "python/test_some.py::test_fails",
        f"    {tmp_path}/test_some.py:4",
        "    assert (1 + 1) == 3",
    ]


def test_skips_fail_in_ci(tmp_path: Path) -> None:
    summary, skips, failures = run(tmp_path, "--continue-on-collection-errors", CI="true")
    assert summary.startswith("2 failed, 1 passed, 1 error")
    assert skips == []
    for reason in ("no such module", "no tool"):
        assert f"skipped, which is a failure under CI=true: {reason}" in failures
