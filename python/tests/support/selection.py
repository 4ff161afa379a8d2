"""A pytest plug-in that leaves tests out of a run.

- A test marked ``timed`` needs a timed run, and one marked ``full`` a run at full scale.
  ``-m`` selects them at any scale.
- If the file in ``HOLDFAST_PLAN`` lists tests, only those run.
- ``--collect-only`` records each test before any filter sees it, for the inventory.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.outcomes import record
from tests.support.scale import is_full, is_timed


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "timed: measures time, so only a timed run has it")
    config.addinivalue_line("markers", "full: only a run at full scale has it")


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.config.option.collectonly:
        record(item.nodeid, "not run" if _fits_scale(item) else "left out")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    plan = set(Path(os.environ.get("HOLDFAST_PLAN") or os.devnull).read_text("utf-8").splitlines())
    others = {item for item in items if not (config.option.markexpr or _fits_scale(item))}
    others |= {item for item in items if plan and f"python {item.nodeid}" not in plan}
    items[:] = [item for item in items if item not in others]
    config.hook.pytest_deselected(items=list(others))


def _fits_scale(item: pytest.Item) -> bool:
    marks = {mark.name for mark in item.iter_markers()}
    return ("timed" not in marks or is_timed()) and ("full" not in marks or is_full())
