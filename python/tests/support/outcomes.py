"""A pytest plug-in that records results, and fails a skipped test or module under ``CI=true``.

``HOLDFAST_RESULTS`` names the file, which ``scripts/dev/lib/checks/runs.py`` describes.
"""

from __future__ import annotations

import json
import os
from collections.abc import Generator
from typing import Union

import pytest

Report = Union[pytest.TestReport, pytest.CollectReport]

_LINES_MAX = 8
"""The maximum number of lines per failure. pytest's output has the rest."""
_COLUMNS_MAX = 300


def pytest_configure(config: pytest.Config) -> None:
    # Workers of xdist send their reports to the first process, which alone writes them.
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Results())


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, Report, Report]:
    return _without_skip_in_ci((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, Report, Report]:
    return _without_skip_in_ci((yield))


class _Results:
    def pytest_runtest_logreport(self, report: Report) -> None:
        # A setup or a teardown that passes adds only its time.
        outcome = "not run" if report.passed and report.when != "call" else report.outcome
        reason = "" if report.passed else _reason(report) if report.skipped else _assertion(report)
        record(report.nodeid, outcome, seconds=getattr(report, "duration", 0), reason=reason)

    def pytest_collectreport(self, report: Report) -> None:
        if not report.passed:
            self.pytest_runtest_logreport(report)


def _without_skip_in_ci(report: Report) -> Report:
    if report.skipped and os.environ.get("CI") == "true":
        report.longrepr = f"skipped, which is a failure under CI=true: {_reason(report)}"
        report.outcome = "failed"
        vars(report).pop("wasxfail", None)
    return report


def _reason(report: Report) -> str:
    if hasattr(report, "wasxfail"):
        return f"expected to fail: {report.wasxfail}"
    return " ".join(report.longrepr[2].removeprefix("Skipped: ").split())


def _assertion(report: Report) -> str:
    """Where a test failed, and the first lines of the message."""
    crash = getattr(report.longrepr, "reprcrash", None)
    if crash is None:
        lines = report.longreprtext.splitlines()[-_LINES_MAX:]
    else:
        lines = [f"{crash.path}:{crash.lineno}", *crash.message.splitlines()][:_LINES_MAX]
    return "\n".join(line[:_COLUMNS_MAX] for line in lines)


def record(node: str, outcome: str, **more: object) -> None:
    """Adds a result in one write, because several runners may share the file."""
    line = json.dumps({"test": f"python {node}", "outcome": outcome, **more})
    with open(os.environ.get("HOLDFAST_RESULTS") or os.devnull, "ab", buffering=0) as file:
        file.write(f"{line}\n".encode())
