"""Stops builds with a chosen result and state.

``Build.stopBuild`` takes a result, but the interrupted step ends as cancelled, which outranks it.
"""

from __future__ import annotations

from typing import Any, Callable
from weakref import WeakValueDictionary

from buildbot.process.results import statusToString
from twisted.internet import defer

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.mutex import Lock
from holdfast.buildbot.core.notes import note_failure


def keep_states_in_order(updates: Any, patches: Patches) -> None:
    """Stores the states of a build one after the other.

    Buildbot does not wait for the state that a step leaves. On another thread of the database, that
    write could replace the final state, which says why the build was stopped.
    """
    turns: WeakValueDictionary[int, Lock] = WeakValueDictionary()

    async def store(stock: Callable[..., Any], buildid: int, state_string: str) -> Any:
        async with turns.setdefault(buildid, Lock()):
            return await stock(buildid, state_string)

    patches.wrap(updates, adapter.database.SET_BUILD_STATE, store)


def finish_as(build: Any, results: int, why: str) -> None:
    """Sets the result and the state of a build that is about to be stopped.

    A build that was already stopped keeps its result, so one that a user stopped stays cancelled.
    """

    def finish(stock: Callable[..., Any], _text: Any, _results: int) -> Any:
        build.results = results
        return stock([statusToString(results), why], results)

    if not (build.stopped or build.finished):
        Patches().wrap(build, adapter.builds.FINISH, finish)


def stop_at_once(build: Any, why: str, results: int) -> None:
    """Stops a build, and interrupts its command without waiting for the database."""
    finish_as(build, results, f"({why})")
    step = build.currentStep
    is_running = step is not None and step.results is None
    if not build.stopped:
        _start(build.stopBuild, why, results)
    elif is_running:
        _start(step.interrupt, why)  # A step with `alwaysRun`.
    # The step would write a log first.
    if is_running and step.cmd is not None:
        _start(step.cmd.interrupt, why)


def _start(stop: Callable[..., Any], *arguments: Any) -> None:
    note_failure(defer.maybeDeferred(stop, *arguments), "stopping a build")
