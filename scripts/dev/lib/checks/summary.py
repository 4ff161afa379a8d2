"""The tables and the counts at the end of a run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from checks.runs import Result

SLOWEST = 30


def tables(results: list[Result]) -> Iterator[str]:
    """The slowest tests, and the tests that did not run, by cause."""
    ran = [result for result in results if result.outcome in ("passed", "failed")]
    if any(result.seconds for result in ran):
        yield "\nslowest tests"
        for result in sorted(ran, key=lambda result: -result.seconds)[:SLOWEST]:
            yield f"{result.seconds:6.0f} s  {result.test}"
    causes: dict[tuple[str, str], list[str]] = {}
    for result in results:
        if result.outcome in ("skipped", "left out"):
            causes.setdefault((result.outcome, result.reason), []).append(result.test)
    if causes:
        yield ""
    for (outcome, reason), tests in sorted(causes.items()):
        yield f"{len(tests)} {outcome}: {reason}"
        if outcome == "skipped":
            yield from (f"    {test}" for test in tests)


def counts(results: list[Result]) -> str:
    """How many tests had each outcome."""
    found = Counter[str](result.outcome for result in results)
    outcomes = ("passed", "failed", "skipped", "left out")
    return ", ".join(f"{found[outcome]} {outcome}" for outcome in outcomes)
