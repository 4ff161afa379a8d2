"""Lets a master stop only its own builds when a request is cancelled.

Each master of Buildbot that hears of the cancel sends a stop to the request's build. A second stop
that comes late interrupts the steps with ``alwaysRun``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from twisted.internet import defer

if TYPE_CHECKING:
    from buildbot.master import BuildMaster

Consumer = Callable[[tuple[str, ...], Any], Any]

_CANCEL = ("control", "buildrequests", None, "cancel")


def only_own(master: BuildMaster, consume: Consumer, filter_: tuple[str | None, ...]) -> Consumer:
    """Wraps the botmaster's consumer of cancels, and returns any other consumer unchanged."""

    async def unless_foreign(key: tuple[str, ...], message: Any) -> None:
        request = await master.db.buildrequests.getBuildRequest(int(key[2]))
        if request is None or request.claimed_by_masterid in (None, master.masterid):
            await defer.maybeDeferred(consume, key, message)

    if filter_ != _CANCEL or getattr(consume, "__self__", None) is not master.botmaster:
        return consume
    return lambda key, message: defer.Deferred.fromCoroutine(unless_foreign(key, message))
