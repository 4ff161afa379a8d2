"""Works around bugs of Buildbot 4.3.0 with lost workers, which failovers and drains make common.

- If a worker leaves while its build is being stored, ``Build.startBuild`` raises. Nothing then ends
  the build or frees its request, and a drain waits for it. A cancel at that moment does the same.
- Buildbot closes a dead connection in good order, but with TLS that needs an answer. The worker's
  next login then waits for the old connection to end.
- If a worker leaves while its login waits for the database, Buildbot keeps the dead connection for
  good, and attaches no later one.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Any

from buildbot.process.build import Build
from buildbot.process.results import CANCELLED, EXCEPTION, RETRY
from buildbot.worker.protocols.pb import Connection
from twisted.internet import defer
from twisted.internet.interfaces import ISSLTransport
from twisted.spread import pb

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.notes import note, note_error
from holdfast.buildbot.core.outage import Withheld, cause_of, is_our_outage

if TYPE_CHECKING:
    from holdfast.buildbot.adapter.gate import Call


@functools.cache
def install() -> None:
    """Wraps the methods permanently, because a ``HoldfastLock`` may wrap one of them later."""
    Patches().wrap(Build, adapter.builds.START, _start_build)
    Patches().wrap(Connection, adapter.workers.ATTACH, _attach)
    Patches().wrap(Connection, adapter.workers.DISCONNECT, _disconnect)


async def _start_build(start: Call, build: Any, slot: Any) -> None:
    try:
        await start(build, slot)
    except Exception as error:
        if build.finished:
            raise
        if slot.worker is None or slot.worker.conn is None:
            note(f"retrying a build of {build.builder.name!r}: its worker left as it began")
            await _end(build, ["worker", "not", "available"], RETRY)
        elif isinstance(error, Withheld) or is_our_outage(error):
            note(f"retrying a build of {build.builder.name!r}: {cause_of(error)}")
            await _end(build, ["database", "not", "available"], RETRY)
        else:
            # A retry would fail again, for example in a function that renders the build's locks.
            note_error(error, f"starting a build of {build.builder.name!r}")
            await _end(build, ["build", "exception"], EXCEPTION)
    else:
        if adapter.builds.is_abandoned(build):
            await _end(build, ["cancelled"], CANCELLED)


async def _end(build: Any, text: list[str], results: int) -> None:
    if build.stopped and build.stopped_reason is not None:
        # A build that a user has stopped stays cancelled.
        results = build.results
    if build.buildid is None:
        adapter.builds.end_unstored(build, results)
        return
    for step in await build.master.db.steps.getSteps(build.buildid):
        if step.results is None:
            await build.master.data.updates.finishStep(step.id, results, hidden=False)
    adapter.builds.forget_connection(build)
    await defer.maybeDeferred(build.buildFinished, text, results)


async def _attach(attach: Call, connection: Any, mind: Any) -> Any:
    detach = functools.partial(connection.detached, mind)
    mind.broker.notifyOnDisconnect(detach)
    try:
        perspective = await attach(connection, mind)
    finally:
        if connection.mind is not None:
            mind.broker.dontNotifyOnDisconnect(detach)
    if connection.mind is None:
        raise pb.Error("the worker has left during its login")
    return perspective


def _disconnect(disconnect: Call, connection: Any) -> None:
    transport = connection.mind.broker.transport
    disconnect(connection)
    if ISSLTransport.providedBy(transport):
        transport.abortConnection()
