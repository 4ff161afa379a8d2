"""The parts into which ``scripts/dev/full-size`` divides the tests. Each test is in one part."""

from __future__ import annotations

import shlex
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from checks import source

FILE = Path(".config/full-size.toml")
LEFT_OUT = "left-out"
_RUST_STEPS = {"cluster": "run_cluster_tests", "unit": "run_unit_tests", "sim": "run_simulation"}


@dataclass(frozen=True)
class Part:
    """One table of ``parts`` in the file, which explains the fields."""

    about: str
    tests: list[str] = field(default_factory=list)
    having: str = ""
    commands: list[str] = field(default_factory=list)


class Parts:
    """All parts of the file."""

    def __init__(self) -> None:
        file = tomllib.loads(FILE.read_text())
        self.named = {name: Part(**table) for name, table in file["parts"].items()}
        self._rules = [(prefix, "", LEFT_OUT) for prefix in file[LEFT_OUT]]
        for name, part in self.named.items():
            self._rules += [(prefix, part.having, name) for prefix in part.tests]
        self._rules.sort(key=lambda rule: (-len(rule[0]), not rule[1]))

    def of(self, test: str) -> str | None:
        """The name of the part that runs the test with this id, or ``LEFT_OUT``."""
        for prefix, having, name in self._rules:
            if test.startswith(prefix) and having in test:
                return name
        return None

    def python_paths(self, name: str) -> list[str]:
        """Where a part has its Python tests."""
        return [x.partition(" ")[2] for x in self.named[name].tests if x.startswith("python ")]

    def steps(self, name: str) -> list[str]:
        """The shell commands of a part."""
        kinds = {prefix.split()[0] for prefix in self.named[name].tests}
        steps = [step for kind, step in _RUST_STEPS.items() if kind in kinds]
        if paths := self.python_paths(name):
            steps.append(f"scripts/dev/test-python {shlex.join(paths)}")
        return steps + self.named[name].commands

    def problems(self) -> Iterator[str]:
        """The tests in no part, and the prefixes that match nothing, as after a test's renaming."""
        tests = [*dict(source.rust_tests()), *source.python_tests()]
        yield from (f"{FILE}: no part has {test!r}" for test in tests if not self.of(test))
        for prefix, _, _ in self._rules:
            if not any(test.startswith(prefix) for test in tests):
                yield f"{FILE}: nothing matches {prefix!r}"
