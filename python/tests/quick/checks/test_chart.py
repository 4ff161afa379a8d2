"""The chart shows which system a row of the benchmark favours."""

from __future__ import annotations

import re

TABLE = """\
| row | figure | Holdfast | etcd | ratio |
|---|---|---|---|---|
| put | delay | 4 ms | 2 ms | 2 |
| put | rate | 8570/s | 4279/s | 2.01 (1.52 to 2.48) |
"""
CHART = "docs/beside-etcd.svg"


def test_same_ratio_is_a_lead_in_a_rate_and_a_lag_in_a_time(checkout):
    checkout.write({"table": TABLE, CHART: ""})
    checkout.checks("chart", "table")
    bars = re.findall(r'(?s)>put, (\w+)<.*?>(\d.*?)<.*?class="(ours|theirs)"', checkout.read(CHART))
    assert bars == [("rate", "8,600/s", "ours"), ("delay", "4 ms", "theirs")]


def test_chart_stays_if_there_are_no_figures(checkout):
    checkout.write({CHART: "old"})
    assert "found no figures" in checkout.checks("chart", "table", code=1)
    assert checkout.read(CHART) == "old"
