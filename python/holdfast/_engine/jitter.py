"""Random numbers that differ between processes, so that they do not retry in step.

Those of ``random`` are the same in all workers of a server that forks in C, and in all programs
that call ``random.seed``.
"""

from __future__ import annotations

import random

_system = random.SystemRandom()
uniform = _system.uniform
shuffle = _system.shuffle
