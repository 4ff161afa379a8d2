"""When work under a lease may start, is asked to stop, and is cut off. Times are in seconds.

``proto/vectors/stop_schedule.json`` has test vectors for every language.
"""

from __future__ import annotations

TAKEN_NOTICE = 1.0
"""How long work may unwind if its claim is taken without warning."""
_MARGIN_MAX = 0.5


def notice(ttl: float, grace: float) -> float:
    """How long before the end of its lease the work is asked to stop. A grace of 0 means none."""
    return (grace or ttl) / 5


def may_start(left: float, notice: float) -> bool:
    """Whether work may start while its lease has this much time left."""
    return left > 2 * notice


def margin(left: float) -> float:
    """How long before a deadline that is ``left`` away the work is cut off, so that it unwinds."""
    return min(left / 5, _MARGIN_MAX)
