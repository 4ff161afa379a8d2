"""A clock that keeps running while the machine is suspended.

Leases and sessions end by the cluster's clock, which does not stop when a laptop lid closes.
``time.monotonic`` stops during suspend on Linux and macOS. Leases and sessions are therefore timed
with this clock. The package calls it CLOCK_BOOTTIME on every system:

- Linux: CLOCK_BOOTTIME (``clock_gettime(2)``).
- macOS: CLOCK_MONOTONIC, which continues in sleep there (``clock_gettime(3)``).
- Windows: ``QueryPerformanceCounter``, which includes standby and hibernation (Microsoft,
  "Acquiring high-resolution time stamps"). So does ``time.monotonic``, but before Python 3.13 it
  moves in steps of 16 ms, which can be more than the margin of a lease.
"""

from __future__ import annotations

import sys

from holdfast._engine.clock import system

if sys.platform == "win32":

    def now() -> float:
        """The time since a fixed moment, suspend included, in seconds."""
        return system.perf_counter()

else:
    # 7 is from `linux/time.h`. A Python that was built with old headers has no name for it.
    _CLOCK: int = 7 if sys.platform == "linux" else system.CLOCK_MONOTONIC

    def now() -> float:
        """The time since a fixed moment, suspend included, in seconds."""
        return system.clock_gettime(_CLOCK)
