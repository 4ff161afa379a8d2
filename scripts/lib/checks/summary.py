"""The tables and the counts at the end of a run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from checks import areas
from checks.runs import Result

SLOWEST = 30


def tables(all_areas: list[areas.Area], results: list[Result]) -> Iterator[str]:
    """The slowest tests, the time of each area, and the tests that did not run, by cause."""
    ran = [result for result in results if result.outcome in ("passed", "failed")]
    if any(result.seconds for result in ran):
        yield "\nslowest tests"
        for result in sorted(ran, key=lambda result: -result.seconds)[:SLOWEST]:
            yield f"{result.seconds:6.0f} s  {result.test}"
        yield from _areas(all_areas, ran)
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


def _areas(all_areas: list[areas.Area], ran: list[Result]) -> Iterator[str]:
    results = areas.by_area(all_areas, ran)
    row = "{:<20}{:>11}{:>9}{:>8}{:>16}{:>9}{}".format
    yield "\n" + row("area", "gate tests", "seconds", "budget", "extended tests", "seconds", "")
    for area in [*all_areas, areas.Area("", budget=0, gate=[])]:
        own = results[area.name]
        gate = [one.seconds for one in own if not areas.is_extended(area, one.test)]
        more = [one.seconds for one in own if areas.is_extended(area, one.test)]
        over = "  OVER BUDGET" if round(sum(gate)) > area.budget else ""
        if own:
            cells = len(gate), round(sum(gate)), area.budget, len(more), round(sum(more))
            yield row(area.name or "(in no area)", *cells, over)
