"""The vectors of proto/vectors/stop_schedule.json, which the Rust client follows, too."""

# guarantee: work-stops-first

from __future__ import annotations

import json

import pytest

from holdfast._standby import stop_schedule
from tests.support.checkout import ROOT

VECTORS = json.loads((ROOT / "proto/vectors/stop_schedule.json").read_text())


@pytest.mark.parametrize("case", VECTORS["notice"], ids=str)
def test_notice(case):
    found = stop_schedule.notice(case["ttl_ms"] / 1000, case["grace_ms"] / 1000)
    assert found * 1000 == pytest.approx(case["notice_ms"])


@pytest.mark.parametrize("case", VECTORS["start"], ids=str)
def test_start(case):
    found = stop_schedule.may_start(case["left_ms"] / 1000, case["notice_ms"] / 1000)
    assert found == case["may_start"]


@pytest.mark.parametrize("case", VECTORS["margin"], ids=str)
def test_margin(case):
    assert stop_schedule.margin(case["left_ms"] / 1000) * 1000 == pytest.approx(case["margin_ms"])


def test_notice_for_a_taken_claim():
    assert VECTORS["taken_notice_ms"] == stop_schedule.TAKEN_NOTICE * 1000
