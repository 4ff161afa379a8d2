"""A pytest plug-in that leaves tests out of a run, and records what the run leaves out and runs.

- A test marked ``timed`` needs a timed run, and one marked ``full`` a run at full scale.
  ``-m`` selects them at any scale.
- ``HOLDFAST_PLAN`` and ``HOLDFAST_RESULTS`` name files that ``scripts/dev/lib/checks/runs.py``
  describes. This module also runs on Python 3.9, so it does not import that one.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from tests.support.outcomes import append
from tests.support.scale import is_full, is_timed

_FULL_SIZE_ONLY = "only scripts/dev/full-size runs it"


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "timed: measures time, so only a timed run has it")
    config.addinivalue_line("markers", "full: only a run at full scale has it")
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Results())


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    path = os.environ.get("HOLDFAST_PLAN")
    plan = json.loads(Path(path).read_text()) if path else {}
    reasons = {item: _why_left_out(item, plan) for item in items}
    items[:] = [item for item, reason in reasons.items() if not reason]
    config.hook.pytest_deselected(items=[item for item, reason in reasons.items() if reason])
    # Every worker of xdist collects all tests.
    if getattr(config, "workerinput", {}).get("workerid", "gw0") == "gw0":
        for item, reason in reasons.items():
            _record(item.nodeid, "left out" if reason else "planned", reason=reason)


class _Results:
    """Records one result for each test, with the time of its fixtures."""

    def __init__(self) -> None:
        self._reports: list[pytest.TestReport] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports.append(report)
        # The last report is that of the teardown, or of a worker's crash.
        if report.when in ("setup", "call"):
            return
        own = [one for one in self._reports if one.nodeid == report.nodeid]
        self._reports = [one for one in self._reports if one.nodeid != report.nodeid]
        worst = min((one.outcome for one in own), key=["failed", "skipped", "passed"].index)
        _record(report.nodeid, worst, seconds=sum(one.duration for one in own))

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            _record(report.nodeid, report.outcome)


def _why_left_out(item: pytest.Item, plan: dict[str, str]) -> str:
    for marker, is_wanted in (("timed", is_timed), ("full", is_full)):
        if item.get_closest_marker(marker) and not (is_wanted() or item.config.option.markexpr):
            return _FULL_SIZE_ONLY
    matching = filter(f"python {item.nodeid}".startswith, plan)
    return plan.get(max(matching, key=len, default=""), "")


def _record(node: str, outcome: str, **more: object) -> None:
    append("HOLDFAST_RESULTS", json.dumps({"test": f"python {node}", "outcome": outcome, **more}))
