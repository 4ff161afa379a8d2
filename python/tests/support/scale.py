"""How much a test does, how long it may take, and what it found.

``HOLDFAST_SCALE`` has three values, as in cluster-tests/src/scale.rs:

| value | counts | upper bounds on time |
|---|---|---|
| unset | small | only ``HANG`` |
| ``timed`` | small | as promised, for a machine that does nothing else |
| ``full`` | full | as promised |

Order, counts and lower bounds are asserted at every scale.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import TypeVar

Amount = TypeVar("Amount")

HANG = 60.0
"""The limit of every wait that should end, in seconds. It ends hangs and is not a measurement."""
NEVER = 10 * HANG
"""A ttl or a time-out that no test waits for, in seconds. Code that waits for it fails at HANG."""
SLOWNESS = float(os.environ.get("HOLDFAST_SLOWNESS", "1"))
"""How much longer than usual this machine may stall a process. ``scripts/test`` measures it."""
STALL = 2.0 * SLOWNESS
"""How long a loaded machine may stall a process, in seconds, in tests that wait for a timer."""
CROWD = 1000
"""So many waiters overflow Python's stack if each one wakes the next."""
variant = ""
"""Added to the names of figures while a test runs in another mode."""


def _chosen() -> str:
    chosen = os.environ.get("HOLDFAST_SCALE", "")
    if chosen not in ("", "timed", "full"):
        raise ValueError(f"HOLDFAST_SCALE is {chosen!r}; unset it, or use timed or full")
    return chosen


def is_full() -> bool:
    """Whether the full counts are asked for."""
    return _chosen() == "full"


def is_timed() -> bool:
    """Whether the promised time bounds are checked."""
    return _chosen() != ""


def scale(full: Amount, ci: Amount) -> Amount:
    """``full`` at full scale, else ``ci``."""
    return full if is_full() else ci


def bound(seconds: float) -> float:
    """An upper bound on time: as given in a timed run, otherwise ``HANG``."""
    return seconds if is_timed() else HANG


def expiring(seconds: float) -> float:
    """A time-out that a test waits out, and before which something else must happen.

    As given in a timed run, otherwise at least ``STALL``.
    """
    return seconds if is_timed() else max(seconds, STALL)


def lasting(seconds: float) -> float:
    """A TTL or grace that a test waits out, for a lease that must stay alive until then.

    As given in a timed run. Otherwise long enough that a renewal may be ``STALL`` late.
    """
    return seconds if is_timed() else max(seconds, 2 * STALL)


def report(what: str, figure: object) -> None:
    """Notes a figure: prints it, and appends it to the file in ``HOLDFAST_FIGURES``, if set."""
    what += variant
    print(f"figure: {what}: {figure}")
    path = os.environ.get("HOLDFAST_FIGURES")
    if path:
        # Use one write, so that concurrent tests do not interleave their lines.
        with open(path, "ab", buffering=0) as figures:
            figures.write(f"{what}\t{figure}\n".encode())


def summary(seconds: Iterable[float]) -> str:
    """Summarises one or more durations in a line: median, worst, best and count."""
    ordered = [one * 1000 for one in sorted(seconds)]
    median = ordered[len(ordered) // 2]
    return (
        f"median {median:.1f} ms, worst {ordered[-1]:.1f} ms, "
        f"best {ordered[0]:.1f} ms, n = {len(ordered)}"
    )
