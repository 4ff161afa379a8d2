"""The CPU time of a push, for the active master and its standby together, compared with stock."""

# guarantee: large-sites

from __future__ import annotations

import contextlib
import os
import statistics
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.scale import report

from .parts import PUSHED, WORKERS
from .rig import Large, Standby, Stock, Supervised

pytestmark = pytest.mark.full
RATIO_MAX = 1.5
"""Leaves room for the noise of a single run. A cost that grows faster than the site exceeds it."""


def cost_of_a_push(large: Large) -> float:
    before = large.cpu_s()
    large.send("main", "push")
    large.wait_reported("push", PUSHED)
    return large.cpu_s() - before


@pytest.mark.parametrize(("units", "runs"), [(1, 3), (10, 1)], ids=["tenth", "whole"])
def test_push_costs_little_more_than_on_stock(site, cluster, tmp_path_factory, units, runs):
    costs = {setup: [] for setup in (Stock, Supervised, Standby)}
    for _ in range(runs):
        # The setups run side by side, so that they meet the same load.
        with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(costs)) as threads:
            made = (one(site, cluster, tmp_path_factory.mktemp("large"), units) for one in costs)
            sites = list(map(stack.enter_context, made))
            list(threads.map(lambda one: one.start(), sites))
            for its, cost in zip(costs.values(), threads.map(cost_of_a_push, sites)):
                its.append(cost)
    stock = statistics.median(costs.pop(Stock))
    ratios = {setup.name: statistics.median(its) / stock for setup, its in costs.items()}
    for name, ratio in ratios.items():
        figure = f"{ratio:.2f} times stock's {stock:.1f} s, at load {os.getloadavg()[1]:.1f}"
        report(f"{name}: CPU time of a push with {WORKERS * units} workers", figure)
    assert max(ratios.values()) <= RATIO_MAX
