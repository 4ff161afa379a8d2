"""Compares the tests that ran with those that exist. It shares no selection with the runners."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator

from checks import runs, source
from checks.parts import LEFT_OUT, Parts
from checks.runs import Result

_COLLECTIONS = {
    "buildbot": "tests/quick tests/system/buildbot",
    "gc3": "tests/system/gc3",
    "base": "tests --ignore=tests/quick --ignore=tests/system/buildbot --ignore=tests/system/gc3",
}


def take(parts: Parts, part: str | None = None) -> None:
    """Writes the inventory: all tests, or those of one part, which also become the plan."""
    tests = _collect() if not part or parts.python_paths(part) else []
    for test, is_ignored in source.rust_tests():
        may_rest = not os.environ.get("HOLDFAST_SCALE") or parts.of(test) == LEFT_OUT
        tests.append(Result(test, "left out" if is_ignored and may_rest else "not run"))
    # For Python and doctests the source gives only the start of an id. Add those that begin no id.
    starts = {re.sub(r"(::\w+).*| - .*", r"\1", one.test) for one in tests + runs.read("results")}
    tests += [Result(x, "not run") for x in {*source.python_tests(), *source.doctests()} - starts]
    if part:
        tests = [one for one in tests if parts.of(one.test) == part]
        if parts.named[part].tests and not tests:
            raise SystemExit(f"the part {part} selects no test")
        runs.file_of("plan").write_text("".join(f"{one.test}\n" for one in tests), "utf-8")
    runs.file_of("inventory").write_text("")
    runs.record("inventory", tests)


def differences() -> Iterator[str]:
    """A message for each test that should have run, and for each that the inventory lacks."""
    known = {one.test for one in runs.read("inventory")}
    for one in runs.read("inventory", "results"):
        if one.outcome == "not run":
            yield f"did not run: {one.test}"
        elif one.test not in known and one.test.startswith(("cluster", "sim", "unit")):
            yield f"ran, but the source has no such function with a test attribute: {one.test}"


def _collect() -> list[Result]:
    """All cases of the Python tests at this scale, as pytest finds them before any filter."""
    runs.file_of("inventory").write_text("")
    file = runs.file_of("inventory").resolve()
    variables = {**os.environ, "HOLDFAST_RESULTS": str(file), "PYTEST_ADDOPTS": ""}
    for name, paths in _COLLECTIONS.items():
        subprocess.check_call(["scripts/dev/python-environment", name])
        command = f"../target/python/{name}/bin/python -m pytest --collect-only -qq {paths}"
        subprocess.check_output(command.split(), cwd="python", env=variables, text=True)
    return runs.read("inventory")
