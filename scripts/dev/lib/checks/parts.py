"""The parts into which ``scripts/dev/full-size`` divides the tests."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from checks import runs

FILE = Path(".config/full-size.toml")
_RUST_STEPS = {"cluster": "run_cluster_tests", "unit": "run_unit_tests", "sim": "run_simulation"}


@dataclass(frozen=True)
class Part:
    """One table of ``parts`` in the file, which explains the fields."""

    about: str
    tests: list[str] = field(default_factory=list)
    pytest: str = ""
    commands: list[str] = field(default_factory=list)


class Parts:
    """All parts of the file."""

    def __init__(self) -> None:
        file = tomllib.loads(FILE.read_text())
        self._left_out: dict[str, str] = file["left-out"]
        self._parts = {name: Part(**table) for name, table in file["parts"].items()}
        self._by_prefix = {
            prefix: name for name, part in reversed(self._parts.items()) for prefix in part.tests
        }

    def listing(self) -> Iterator[str]:
        """A line for each part."""
        return (f"{name:<24}{part.about}" for name, part in self._parts.items())

    def of(self, test: str) -> str | None:
        """The name of the first part that runs the test with this id."""
        return runs.by_prefix({**self._by_prefix, **dict.fromkeys(self._left_out)}, test)

    def plan(self, name: str) -> list[str]:
        """Limits this run to the tests of a part, and returns its steps as shell commands."""
        if name not in self._parts:
            print(f"full-size: there is no part {name!r}; the parts are:", file=sys.stderr)
            print(*self.listing(), sep="\n", file=sys.stderr)
            sys.exit(2)
        part = self._parts[name]
        others = dict.fromkeys(["", *self._by_prefix], "it is in another part")
        plan = others | dict.fromkeys(part.tests, "") | self._left_out
        runs.write_plan(plan if part.tests else {})

        tests = [test.split(" ", 1) for test in part.tests]
        steps = [step for runner, step in _RUST_STEPS.items() if runner in dict(tests)]
        if paths := [path for runner, path in tests if runner == "python"]:
            steps.append(f"scripts/dev/test-python {shlex.join(paths)} {part.pytest}".strip())
        return steps + part.commands

    def problems(self) -> Iterator[str]:
        """The prefixes that match nothing. A renamed test would silently leave its part."""
        return (f"{FILE}: nothing matches {x!r}" for x in self._by_prefix if not _exists(x))


def _exists(prefix: str) -> bool:
    runner, _, name = prefix.partition(" ")
    module, _, test = name.rpartition("::")
    if runner == "python":
        path = Path("python", name.partition("::")[0])
        return path.exists() and (not module or f"def {test.partition('[')[0]}" in path.read_text())
    if runner == "cluster":
        path = Path("cluster-tests/tests", *module.split("::"))
        files = filter(Path.exists, (path.with_suffix(".rs"), path / "mod.rs", path / "main.rs"))
        return any(not test or f"fn {test}" in file.read_text() for file in files)
    words = re.findall(r"\w+", name)
    item = f"(fn|mod) {words[-1] if words else ''}"
    grep = ["git", "grep", "--no-index", "--exclude-standard", "-qE", item, "--", "*.rs"]
    return runner in ("unit", "doc", "sim") and subprocess.call(grep) == 0
