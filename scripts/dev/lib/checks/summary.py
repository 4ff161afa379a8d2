"""The end of a run: the times of tests and phases, what failed or was skipped, and the counts."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from textwrap import indent

from checks import runs

_SLOWEST = 30
_ERROR_LINES_MAX = 150
# The name of a failed Rust test, or a panic or an error up to its backtrace or the next test.
_ERROR = re.compile(
    r"^ *(?:FAIL|TIMEOUT|SIG[A-Z]+|LEAK-FAIL) .*\[.*|^---- .* ----$|"
    r"^(?:.*panicked at| *Error: |error[:\[]).*"
    r"(?:\n(?!.*(?:tack backtrace:|note: run with|-----| \[ *\d+\.\d+s\])).*){0,9}",
    re.MULTILINE,
)


def lines(seconds: str, status: str) -> Iterator[str]:
    """The summary of a run that took this long, and ends with this exit code."""
    results = runs.read("inventory", "results")
    if timed := sorted((one for one in results if one.seconds), key=lambda one: -one.seconds):
        yield "\nslowest tests"
        yield from (f"{one.seconds:6.0f} s  {one.test}" for one in timed[:_SLOWEST])
    yield ""
    phases = [line.split("\t") for line in runs.lines("phases")]
    for name, took, cpu, code in phases:
        yield f"{took:>6} s {cpu:>6} s of CPU  {name}{'' if code == '0' else '  FAILED'}"
    for name in (name for name, _, _, code in phases if code != "0"):
        log = runs.file_of(f"{name}.log").read_text("utf-8", "replace")
        errors = "\n".join(_ERROR.findall(log)).splitlines()[:_ERROR_LINES_MAX]
        yield f"\n== failed: {name}"
        yield from (line[:400] for line in errors or log.splitlines()[-30:] if line.strip())
    causes = Counter((x.outcome, x.reason) for x in results if x.outcome in ("skipped", "failed"))
    for cause, count in sorted(causes.items(), reverse=True):
        yield f"\n{count} {cause[0]}: {indent(cause[1], '  ').lstrip()}"
        yield from (f"    {one.test}" for one in results if (one.outcome, one.reason) == cause)
    found = Counter({"passed": 0, "failed": 0, "skipped": 0})
    found.update(one.outcome for one in results)
    counts = ", ".join(f"{count} {outcome}" for outcome, count in found.items())
    yield f"\nlogs and results: {runs.file_of('')}"
    left_out = "".join(f"; left out: {line}" for line in runs.lines("left-out"))
    yield f"{'ok' if status == '0' else 'FAILED'}: {counts} in {seconds}s{left_out}"
