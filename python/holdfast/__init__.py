"""Client of Holdfast, a Raft-replicated store of coordination state.

Importing the package and creating a client connect to nothing; the first call does.
"""

from __future__ import annotations

from holdfast._engine.scope import unfenced
from holdfast._facade import pickled_names as _pickled_names  # noqa: F401
from holdfast.client import Client
from holdfast.errors import (
    AccessDenied,
    AlreadyClaimed,
    Applied,
    Attempt,
    BadRequest,
    Claimant,
    ClaimEnded,
    Compacted,
    CreationLost,
    Header,
    HeldBy,
    HoldfastError,
    LeaseHeld,
    LeaseLost,
    LimitReached,
    LockLost,
    LockTaken,
    NotApplied,
    NotFound,
    OtherCluster,
    OutcomeUnknown,
    Reason,
    Refused,
    SessionExpired,
    SourceRemoved,
    StaleFence,
    Unavailable,
)
from holdfast.standby import StandbyStatus

__version__ = "0.14.0"
"""The release, as ``holdfast version`` prints it."""

__all__ = [
    "AccessDenied",
    "AlreadyClaimed",
    "Applied",
    "Attempt",
    "BadRequest",
    "ClaimEnded",
    "Claimant",
    "Client",
    "Compacted",
    "CreationLost",
    "Header",
    "HeldBy",
    "HoldfastError",
    "LeaseHeld",
    "LeaseLost",
    "LimitReached",
    "LockLost",
    "LockTaken",
    "NotApplied",
    "NotFound",
    "OtherCluster",
    "OutcomeUnknown",
    "Reason",
    "Refused",
    "SessionExpired",
    "SourceRemoved",
    "StaleFence",
    "StandbyStatus",
    "Unavailable",
    "unfenced",
]
