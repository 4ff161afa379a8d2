"""The further hooks that a standby needs if each master has its own database."""

from __future__ import annotations

from typing import Any

from holdfast.buildbot.adapter.parts import Part, Use

_USE = Use.CHECKPOINTS
_BASE = Part("buildbot.schedulers.base:ReconfigurableBaseScheduler")
_BOTMASTER = Part("buildbot.process.botmaster:BotMaster")
_DEPENDENT = Part("buildbot.schedulers.dependent:Dependent")
_HOOK = Part("buildbot.www.change_hook:ChangeHookResource")
_REST = Part("buildbot.www.rest:V2RootResource")
_LOCKS = ("_change_consumption_lock", "_stable_timers_lock", "_subscription_lock", "actuationLock")

FOLLOW = _DEPENDENT.hook(_USE, "_buildset_new_cb(key, msg)")
"""A busy ``Dependent`` has a new upstream buildset only in its memory."""
ADD_BUILD = Part("buildbot.data.builds:Build").hook(
    _USE, "addBuild(builderid, buildrequestid, workerid)"
)
"""An heir must not give a build's number to another build."""
BEFORE_RUN = Part("buildbot.process.buildstep:BuildStep").hook(_USE, "addTestResultSets()")
"""This is the last call before ``run``. The step may have waited for its locks until now."""
REPORT = Part("buildbot.reporters.base:ReporterBase").hook(_USE, "_got_event(key, msg)")
"""A replaced master must not overwrite the status that its heir has reported."""
SUBMIT = _HOOK.hook(_USE, "submitChanges(changes, request, src)")
"""All changes of a push wait for one write to the cluster."""
ANSWER_HOOK = _HOOK.hook(_USE, "getAndSubmitChanges(request)")
"""Buildbot answers an error with 500, and logs a traceback."""
ANSWER_ERRORS = _REST.hook(_USE, "handleErrors(writeError)")
"""The REST API answers an error with 500, and logs a traceback."""
DECODE_CONTROL = _REST.hook(_USE, "decodeJsonRPC2(request)")
"""A button would report success on a standby, and have no effect on the site."""


@_DEPENDENT.uses(_USE, "_subscription_lock upstream_name")
@Part("buildbot.schedulers.basic:BaseBasicScheduler").uses(_USE, "_stable_timers_lock")
def is_working(scheduler: Any) -> bool:
    """Whether a scheduler is handling a change, a timer or an upstream buildset."""
    return any(getattr(scheduler, name).locked for name in _LOCKS if hasattr(scheduler, name))


@Part("buildbot.schedulers.timed:Timed").uses(_USE, "actuationLock")
def is_firing(scheduler: Any) -> bool:
    """Whether a timer may have stored its time, but not yet its buildset."""
    return hasattr(scheduler, "actuationLock") and bool(scheduler.actuationLock.locked)


@_BASE.uses(_USE, "_change_consumer")
async def deliver(scheduler: Any, changeid: int) -> None:
    """Repeats the message about a change to one scheduler. Waits only for its filters."""
    change = await scheduler.master.data.get(("changes", changeid))
    if change is not None and scheduler._change_consumer:
        await scheduler._change_consumer.invoke(("changes", str(changeid), "new"), change)


@_BOTMASTER.uses(_USE, "_starting_brid_to_cancel")
def is_cancelled(botmaster: Any, request: int) -> bool:
    """Whether a request was cancelled before its build got a row."""
    return isinstance(botmaster._starting_brid_to_cancel.get(request), str)


@_BOTMASTER.sets(_USE, "_builders_byid")
@Part("buildbot.process.builder:Builder").sets(_USE, "_builderid")
def number_builders(botmaster: Any, ids: dict[str, int]) -> None:
    """Tells the builders their ids. No build may be running."""
    botmaster._builders_byid = {ids[name]: one for name, one in botmaster.builders.items()}
    for builderid, one in botmaster._builders_byid.items():
        one._builderid = builderid
