"""The system's clocks, out of the reach of libraries that fake the time in tests.

The cluster's time goes on while a test freezes the program's, so leases and time-outs must too.

- freezegun and ``mock.patch`` replace the attributes of ``time``, perhaps before this package is
  imported. A second instance of that module has the real functions.
- time-machine replaces the C code behind some functions, in all instances. Those are not used.
"""

from __future__ import annotations

import importlib.util
import sys
import time
from importlib.machinery import BuiltinImporter
from typing import TYPE_CHECKING

__all__ = ["monotonic", "system", "unix"]

if TYPE_CHECKING:
    system = time
else:
    system = importlib.util.module_from_spec(BuiltinImporter.find_spec("time"))
    BuiltinImporter.exec_module(system)

monotonic = system.perf_counter
"""The clock of timers, in seconds. On Linux and macOS it is that of ``time.monotonic``."""

_CLOCK_REALTIME_COARSE = 5
"""From ``linux/time.h``; ``time`` has no name for it."""


def unix() -> float:
    """The wall clock, in seconds since 1970. Outside Linux, time-machine moves it."""
    if sys.platform == "linux":
        return system.clock_gettime(_CLOCK_REALTIME_COARSE)
    return system.time()
