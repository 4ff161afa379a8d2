"""What a master that runs in the background says about itself."""

from __future__ import annotations

import enum

__all__ = ["StandbyStatus"]


class StandbyStatus(str, enum.Enum):
    """What a started standby is doing. Each member is a string, so JSON can hold it."""

    CONNECTING = "connecting"
    """The cluster has not answered yet, or is out of reach."""
    WAITING_FOR_NAME = "waiting_for_name"
    """Another process has the master's name. This one takes it over when that one leaves."""
    STANDING_BY = "standing_by"
    """It waits in the queue of the change source."""
    OWNER = "owner"
    """Its work runs."""
    STOPPING = "stopping"
    """It was asked to stop, and its work or its release has not ended yet."""
    PAUSING = "pausing"
    """It gives everything up after an error, and will stand by again."""
    STOPPED = "stopped"
    """It has ended, or this is a forked child of the process that started it."""

    def __str__(self) -> str:
        return self.value
