"""The files of one run, in the directory that ``HOLDFAST_RUN`` names.

A test's id is its kind and its runner's name for it: ``cluster NAME``, ``sim NAME``,
``unit EXECUTABLE NAME``, ``doc NAME`` or ``python NAME``. Plain ``cargo test`` gives ``rust NAME``.

- ``plan``: the ids of a full-size part, one on each line. If it is empty, all tests may run.
- ``results`` and ``inventory``: one :class:`Result` as JSON on each line.
- ``skips``: the name and the reason of each Rust test that skipped itself.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from pathlib import Path

OUTCOMES = ["failed", "skipped", "passed", "not run", "left out"]
"""If a test has several results, the first of these counts. "left out" is for full-size tests."""


@dataclass(frozen=True)
class Result:
    """What became of a test, or of one of its stages."""

    test: str
    outcome: str
    seconds: float = 0.0
    reason: str = ""


def file_of(name: str) -> Path:
    """A file of this run."""
    return Path(os.environ["HOLDFAST_RUN"], name)


def lines(name: str) -> list[str]:
    """The lines of a file of this run."""
    return file_of(name).read_text("utf-8").splitlines()


def record(name: str, results: Iterable[Result]) -> None:
    """Adds results in one write, because several runners may share the file."""
    with file_of(name).open("ab", buffering=0) as file:
        file.write("".join(json.dumps(asdict(one)) + "\n" for one in results).encode())


def read(*names: str) -> list[Result]:
    """One result for each test in these files, sorted by id."""
    skips = dict(line.split("\t", 1) for line in lines("skips"))
    found: dict[str, Result] = {}
    for new in (Result(**json.loads(line)) for name in names for line in lines(name)):
        old = found.get(new.test, replace(new, seconds=0))
        both = min(old, new, key=lambda one: OUTCOMES.index(one.outcome))
        # Rust's runners report a test that skips itself as passed.
        if both.outcome == "passed" and (reason := skips.get(new.test.rpartition(" ")[2])):
            both = replace(both, outcome="skipped", reason=reason)
        found[new.test] = replace(both, seconds=old.seconds + new.seconds)
    return [found[test] for test in sorted(found)]
