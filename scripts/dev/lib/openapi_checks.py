"""What scripts/dev/test-openapi adds to schemathesis: reads and refused requests change nothing."""

# schemathesis sets the signatures of hooks and checks.
# ruff: noqa: ARG001

from __future__ import annotations

import math
import os
import re
import urllib.request
from decimal import Decimal
from typing import Any

import schemathesis

DURATION_PART = re.compile(r"([0-9]+\.?[0-9]*|\.[0-9]+)(ms|s|m|h|d)")
MILLIS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
# Without the proxies of the environment.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# The revisions around the last request. There is one request at a time.
revisions = {"before": "", "after": ""}


def revision() -> str:
    """The revision of the cluster, which every change raises."""
    with OPENER.open(os.environ["HOLDFAST_URL"] + "/v1/locks?limit=1", timeout=60) as answer:
        return str(answer.headers["Holdfast-Revision"])


def is_within(value: object, least_ms: int, most_ms: int) -> bool:
    """Whether a parameter is a duration within these bounds."""
    parts = DURATION_PART.findall(str(value))
    millis = sum(math.ceil(Decimal(number) * MILLIS[unit]) for number, unit in parts)
    return bool(parts) and not DURATION_PART.sub("", str(value)) and least_ms <= millis <= most_ms


def before_call(context: Any, case: Any, kwargs: dict[str, Any]) -> None:
    """Replaces valid durations, so that no request waits and nothing expires during the run."""
    query = case.query if isinstance(case.query, dict) else {}
    if is_within(query.get("ttl"), 500, MILLIS["h"]):
        query["ttl"] = "1h"
    if is_within(query.get("expire"), 1000, 3653 * MILLIS["d"]):
        query["expire"] = "1h"
    if case.path == "/v1/state/follow":
        # A stream has no end, so only refusals can be checked here.
        query["after"] = f"x{query.get('after', '')}"
    elif is_within(query.get("wait"), 0, MILLIS["h"]) or (
        "after" in query and not query.get("wait")
    ):
        query["wait"] = "0s"
    if is_within(query.get("timeout"), 10, 5000):
        query["timeout"] = "5s"
    revisions["before"] = revision()


def after_call(context: Any, case: Any, response: Any) -> None:
    """Notes the revision for the checks."""
    revisions["after"] = revision()


def no_failure(context: Any, response: Any, case: Any) -> None:
    """Unlike the check of schemathesis, this lets a load balancer be told no."""
    is_no = response.status_code == 503 and b'"not-owner"' in response.content
    assert response.status_code < 500 or is_no, "the node has failed"


def nothing_changed(context: Any, response: Any, case: Any) -> None:
    """Only a successful write may raise the revision, or a refused claim that says so."""
    if case.path == "/v1/claim" and b'"applied":"unknown"' in response.content:
        return
    if response.status_code >= 300 or case.method.upper() in ("GET", "HEAD", "OPTIONS"):
        assert revisions["before"] == revisions["after"], "the request has changed something"


schemathesis.hook(before_call)
schemathesis.hook(after_call)
schemathesis.check(no_failure)
schemathesis.check(nothing_changed)
