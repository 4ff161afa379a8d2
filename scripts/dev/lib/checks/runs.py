"""The plan and the results of one run, which all test runners share.

A test's id is its runner (``cluster``, ``unit``, ``doc``, ``sim``, ``python``, or ``rust`` for
all of ``cargo test``), a blank, and its name for that runner. Two variables name the files:

- ``HOLDFAST_PLAN``: a JSON object from prefixes of ids to the reason for leaving those tests out.
  The longest prefix decides. A test runs if its reason is empty, or if no prefix matches.
  Only ``scripts/dev/full-size`` makes a plan.
- ``HOLDFAST_RESULTS``: one :class:`Result` as JSON on each line.
"""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Literal, TypeVar

Value = TypeVar("Value")
Outcome = Literal["planned", "passed", "failed", "skipped", "left out"]

FULL_SIZE_ONLY = "only scripts/dev/full-size runs it"
UNFINISHED = "its runner ended early"


@dataclass(frozen=True)
class Result:
    """What became of one test. A runner records its tests as planned before it starts them."""

    test: str
    outcome: Outcome
    seconds: float = 0.0
    reason: str = ""


def by_prefix(table: Mapping[str, Value], test: str) -> Value | None:
    """The value of the longest key with which the id begins."""
    return table.get(max(filter(test.startswith, table), key=len, default=""))


def file_of(name: str) -> Path:
    """A file in the directory of this run."""
    return Path(os.environ["HOLDFAST_RUN"], name)


def read_plan() -> dict[str, str]:
    """The plan of this run."""
    return dict(json.loads(file_of("plan").read_text()))


def write_plan(plan: Mapping[str, str]) -> None:
    """Sets the plan for the runners that start from now on."""
    file_of("plan").write_text(json.dumps(plan))


def record(results: Iterable[Result]) -> None:
    """Adds results in one write, because several runners may share the file."""
    lines = "".join(json.dumps(asdict(result)) + "\n" for result in results)
    with file_of("results").open("ab", buffering=0) as file:
        file.write(lines.encode())


def read_results() -> list[Result]:
    """The final results. A planned test without a result counts as left out."""
    recorded = [Result(**json.loads(line)) for line in file_of("results").read_text().splitlines()]
    skips = dict(line.split("\t", 1) for line in file_of("skips").read_text().splitlines())
    unfinished = Counter(result.test for result in recorded if result.outcome == "planned")
    results = []
    for result in recorded:
        if result.outcome == "planned":
            continue
        runner, name = result.test.split(" ", 1)
        reason = skips.get(f"python/{name}" if runner == "python" else name)
        # Rust's runners report a test that skips itself as passed.
        is_skipped = reason and result.outcome in ("passed", "skipped")
        results.append(
            replace(result, outcome="skipped", reason=reason or "") if is_skipped else result
        )
        unfinished[result.test] -= 1
    return results + [Result(test, "left out", reason=UNFINISHED) for test in unfinished.elements()]
