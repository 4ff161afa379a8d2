"""Names the requests that may be killing their masters. No IO."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from holdfast.buildbot.separate.checkpoints.journal import Checkpoint

STRIKES_MAX = 2
"""A request that was running at this many losses of its master may be their cause."""
NAMED_MAX = 10
"""How many requests a sentence names."""


def suspects(checkpoint: Checkpoint, strikes_min: int) -> str:
    """Lists the running requests that have lost their master at least so often, the worst first."""
    found = sorted(
        (-strikes, request, build["builder"])
        for build in checkpoint.get("running", {}).values()
        for request in build["requests"]
        if (strikes := checkpoint["strikes"].get(str(request), 0)) >= strikes_min
    )
    names = [f"request {request} of {builder!r}" for _, request, builder in found[:NAMED_MAX]]
    more = f" and {len(found) - NAMED_MAX:,} more" if found[NAMED_MAX:] else ""
    return ", ".join(names) + more
