"""Running builds and their steps."""

from __future__ import annotations

from typing import Any

from holdfast.buildbot.adapter.parts import Part, Use

_BUILD = Part("buildbot.process.build:Build")
_STEP = Part("buildbot.process.buildstep:BuildStep")
_SLOT = Part("buildbot.process.workerforbuilder:AbstractWorkerForBuilder")
_PROPERTIES = Part("buildbot.process.properties:Properties")

_BUILD.uses(Use.SHARED | Use.LOCKS, "stopped finished steps currentStep workerforbuilder")
_BUILD.uses(Use.SHARED, "stopped_reason executedSteps terminate env sources")
_BUILD.sets(Use.SHARED, "text conn results finished")
_STEP.uses(Use.LOCKS, "cmd")
_STEP.sets(Use.SHARED, "statistics results")
_PROPERTIES.uses(Use.SHARED, "runtime")
Part("buildbot.steps.shell:WarningCountingShellCommand").uses(Use.SHARED, "warnCount maxWarnCount")

START = _BUILD.hook(Use.SHARED | Use.LOCKS, "startBuild(workerforbuilder)")
"""A build takes over the locks of its request. Buildbot never ends a build if this raises."""
NEXT_STEP = _BUILD.hook(Use.LOCKS | Use.CHECKPOINTS, "getNextStep()")
"""A build that has lost a lock must not run its steps with ``alwaysRun``.

The hook also tells the plugin of each step.
"""
START_STEP = _BUILD.hook(Use.SHARED, "startNextStep()")
"""Progress is recorded and restored between two steps."""
STOP = _BUILD.hook(Use.SHARED | Use.LOCKS, "stopBuild(reason, results)")
"""Tells the plugin which builds a stopping master means to retry."""
ADD_STEP = _STEP.hook(Use.STANDBY, "addStep()")
"""Later calls name a step only by its id, and its build must be found without a search."""
RUN_COMMAND = _STEP.hook(Use.STANDBY, "runCommand(command)")
"""An heir must know how long the command may take to stop."""
FINISH = _BUILD.hook(Use.SHARED | Use.LOCKS, "buildFinished(text, results)")
"""An interrupted step ends as cancelled, which outranks the result passed to ``stopBuild``."""


@_BUILD.uses(Use.SHARED | Use.LOCKS, "_locks_to_acquire")
@_STEP.uses(Use.STANDBY | Use.LOCKS, "_locks_to_acquire")
def locks_of(owner: Any) -> list[tuple[Any, Any]]:
    """Returns the locks that a build or step needs, each with its access."""
    return list(getattr(owner, "_locks_to_acquire", ()))


@_BUILD.sets(Use.LOCKS, "_locks_to_acquire")
def add_locks(build: Any, locks: list[Any]) -> None:
    """Makes a build acquire more locks."""
    build._locks_to_acquire = [*build._locks_to_acquire, *locks]


@_BUILD.uses(Use.STANDBY, "_acquiringLock")
@_STEP.uses(Use.STANDBY, "_waitingForLocks")
def waits_for_lock(build: Any) -> bool:
    """Whether a build or its current step waits for a lock."""
    return bool(build._acquiringLock or (build.currentStep and build.currentStep._waitingForLocks))


@_BUILD.uses(Use.STANDBY, "_is_substantiating")
def waits_for_instance(build: Any) -> bool:
    """Whether a build waits for its latent worker to start."""
    return bool(build._is_substantiating)


@_SLOT.uses(Use.STANDBY, "ping_watchers")
def ping_of(build: Any) -> object | None:
    """Identifies the ping that a build's worker has not answered, if there is one."""
    return next(iter(getattr(build.workerforbuilder, "ping_watchers", ())), None)


@_SLOT.uses(Use.STANDBY, "abortPingIfAny")
def abort_ping(build: Any) -> None:
    """Ends a build that waits for a ping, and frees its request."""
    build.workerforbuilder.abortPingIfAny()


@_STEP.uses(Use.SHARED, "_pendingLogObservers")
def has_observers(step: Any) -> bool:
    """Whether a step that has not started will read its logs."""
    return bool(step._pendingLogObservers)


@_BUILD.uses(Use.SHARED, "_preparation_step")
def is_abandoned(build: Any) -> bool:
    """Whether ``startBuild`` has returned without ending a build whose request was cancelled."""
    return bool(build.stopped) and not build.finished and build._preparation_step is None


def end_unstored(build: Any, results: int) -> None:
    """Ends a build that has no row yet, which ``buildFinished`` cannot do."""
    build.finished, build.results = True, results
    build.workerforbuilder.buildFinished()
    build.builder.buildFinished(build, build.workerforbuilder)


def forget_connection(build: Any) -> None:
    """Lets ``buildFinished`` end a build that has failed before it subscribed to its connection."""
    if getattr(build, "subs", None) is None:
        build.conn = None


@_PROPERTIES.uses(Use.SHARED, "_used_secrets")
def secrets_of(build: Any) -> dict[str, str]:
    """Returns the names of the secrets that a build has read, by their values."""
    return {value: shown[1:-1] for value, shown in build.properties._used_secrets.items()}
