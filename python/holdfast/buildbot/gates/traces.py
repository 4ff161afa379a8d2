"""What would outlive a master (a *footprint*), and what has outlived one (a *leftover*)."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

Units = dict[str, int]
"""The units in use of each ``MasterLock``, by the lock's name."""
EXCLUSIVE = 1 << 128
"""The units of an exclusive access."""


@dataclass(frozen=True)
class Footprint:
    """A running build, or a latent instance."""

    worker: str
    buildid: int | None = None
    requests: list[int] = field(default_factory=list)
    locks: Units = field(default_factory=dict)
    instance: dict[str, Any] | None = None
    """How to find the latent instance."""
    stop_s: float = 0.0
    """How long the build's command may run on after its worker has lost the master, in seconds."""


@dataclass(frozen=True)
class Leftover(Footprint):
    """A footprint of a master whose epoch has ended."""

    master: str = ""
    epoch: str = ""
    until: float = 0.0
    """The end of the grace and of ``stop_s``, by the layout's clock."""
