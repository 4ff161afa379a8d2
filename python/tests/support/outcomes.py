"""A pytest plug-in: no skip is silent, and failures are listed for the script that runs the tests.

- Under ``CI=true`` a skipped test or module fails.
- Otherwise each skip adds a line ``TEST<TAB>REASON`` to the file in ``HOLDFAST_SKIPS``.
- Each failure adds the test and its failed assertion to the file in ``HOLDFAST_FAILURES``.
"""

from __future__ import annotations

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
        config.pluginmanager.register(_Lists())


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, Report, Report]:
    return _without_skip_in_ci((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, Report, Report]:
    return _without_skip_in_ci((yield))


class _Lists:
    """Appends to the lists of skips and failures."""

    def pytest_runtest_logreport(self, report: Report) -> None:
        if report.skipped:
            append("HOLDFAST_SKIPS", f"python/{report.nodeid}\t{_reason(report)}")
        elif report.failed:
            lines = [f"python/{report.nodeid}", *_assertion(report)]
            append("HOLDFAST_FAILURES", "\n    ".join(lines))

    def pytest_collectreport(self, report: Report) -> None:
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


def _assertion(report: Report) -> list[str]:
    """Where a test failed, and the first lines of the message."""
    crash = getattr(report.longrepr, "reprcrash", None)
    if crash is None:
        lines = report.longreprtext.splitlines()[-_LINES_MAX:]
    else:
        lines = [f"{crash.path}:{crash.lineno}", *crash.message.splitlines()][:_LINES_MAX]
    return [line[:_COLUMNS_MAX] for line in lines]


def append(variable: str, entry: str) -> None:
    """Adds an entry to the file that an environment variable names, if it is set."""
    path = os.environ.get(variable)
    if path:
        # Use one write, so that concurrent runs do not interleave their entries.
        with open(path, "ab", buffering=0) as file:
            file.write(f"{entry}\n".encode(errors="backslashreplace"))
