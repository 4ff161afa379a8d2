"""Answers the commands. Each answer is a generator, which yields until the work is done."""

from __future__ import annotations

import math
import os
import signal
from collections.abc import Generator, Iterable
from typing import TYPE_CHECKING, Any, Optional

from holdfast.buildbot.remarks import Kind
from holdfast.buildbot.supervisor import status
from holdfast.buildbot.supervisor.wire import ACTIVE, DRAINING, REPORT_S, STARTING, Failure

if TYPE_CHECKING:
    from holdfast.buildbot.supervisor.site import Site
    from holdfast.buildbot.supervisor.twin import Twin

Answer = Generator[Optional[str], None, dict[str, Any]]
"""Yields what it waits for, returns the result, or raises a :class:`.Failure`."""
Waiting = Generator[Optional[str], None, None]

SERVICES_S = 60.0
"""How long a command waits for services that are still starting, in seconds."""
ACTIVATION_S = 1.5
"""How long a command watches the newly active master for failed activations, in seconds."""
LINGERING_S = 30.0
"""A restart is queued behind an old master without builds after this time, in seconds."""


def to(request: dict[str, Any], site: Site) -> Answer:
    """Carries out a request."""
    command, patience_s = request.get("command"), request.get("patience_s") or math.inf
    if command == "status":
        return status.of(site)
    if command == "stop":
        site.stop(signal.SIGUSR1 if request.get("is_clean") else signal.SIGTERM)
        while request.get("waits") and not site.is_over:
            builds = sum(one.report.build_count for one in site.twins)
            stuck = [
                f"{status.holding_up(x)}; kill -9 {x.pid} ends it"
                for x in site.twins
                if _is_stuck(x)
            ]
            yield ". ".join([f"running builds: {builds}", *stuck])
        return _said("Stopped." if site.is_over else "Stopping.")
    if command == "start":
        return (yield from _start(site, patience_s))
    if command == "restart":
        return (yield from _restart(site, request, patience_s))
    if command == "reconfig":
        return (yield from _reconfigure(site, patience_s))
    raise Failure("usage", f"the running supervisor does not know the command {command!r}")


def _start(site: Site, patience_s: float) -> Answer:
    while site.generation == 0:
        if site.refused is not None and site.is_over:
            raise site.refused[1]
        if site.refused is None:
            _refuse_if_stopping(site)
            _refuse_if_stalled(site, patience_s)
        yield _starting(site)
    while not (site.active or any(one.report.has_rival for one in site.twins)):
        _refuse_if_stopping(site)
        _refuse_if_stalled(site, patience_s)
        yield "services are starting, or an earlier master is not yet known to be dead"
    while not (site.standby or site.failure):
        _refuse_if_stopping(site)
        yield _starting(site)
    yield from _services_started(site)
    return status.of(site)


def _restart(site: Site, request: dict[str, Any], patience_s: float) -> Answer:
    _refuse_if_stopping(site)
    environment, warnings = site.environment.asked(request, os.getpid())
    is_urgent = bool(request.get("is_urgent"))
    waits = is_urgent or bool(request.get("waits"))
    generation = site.restart(environment, is_urgent=is_urgent)
    with site.awaiting(generation):
        yield from _accepted(site, generation, patience_s)
        if site.environment != environment:
            what = "a later restart with another environment has replaced this one"
            raise Failure("replaced", what)
        warnings += site.memory_warnings
        return (yield from _handed_over(site, generation, patience_s, warnings, waits=waits))


def _handed_over(
    site: Site, generation: int, patience_s: float, warnings: list[str], *, waits: bool
) -> Answer:
    while not _is_led_by(site, generation):
        _refuse_if_failed(site, generation)
        _refuse_if_stalled(site, patience_s)
        old = _older(site, generation)
        # If the active master is leaving, the drain is this restart's own.
        is_behind = site.active and not site.active.is_leaving and old and _is_slow(old[0])
        if is_behind and not waits:
            why = status.holding_up(old[0])
            line = f"The configuration is good, and the restart is queued: {why}."
            return _said(line, status.HURRY, status.newer_version(site), warnings=warnings)
        yield _starting(site) or _held_up(old)
    yield from _services_started(site)
    while (old := _older(site, generation) if waits else []) or not _is_led_by(site, generation):
        if not _is_led_by(site, generation):
            _refuse_if_failed(site, generation)
        yield _held_up(old)
    active = site.active
    assert active is not None, "the loop has waited for one"
    warnings += active.report.warnings_of(Kind.ACTIVATION_FAILED)
    counts = filter(None, (one.report.build_count for one in _older(site, generation)))
    rest = "".join(f" The old master finishes {status.builds(count)}." for count in counts)
    line = f"Restarted: {active} is active.{rest}"
    return _said(line, status.newer_version(site), warnings=warnings)


def _accepted(site: Site, generation: int, patience_s: float) -> Waiting:
    while site.generation < generation:
        _refuse_if_stopping(site)
        if not site.is_trying and site.refused is not None:
            failure = site.refused[1]
            what = "the new master does not start; the old ones go on"
            cause = "\n".join([failure.cause, *site.memory_warnings])
            raise Failure(failure.code, what, cause, failure.advice)
        _refuse_if_stalled(site, patience_s)
        yield _starting(site) or next(iter(site.memory_warnings), None)


def _services_started(site: Site) -> Waiting:
    if (active := site.active) is None:
        return
    until_s = active.detector.running_s + SERVICES_S
    while names := ", ".join(map(repr, active.report.starting_services)):
        if active not in site.twins or active.detector.running_s > until_s:
            what = f"a service has not finished its start: {names}"
            cause = f"{active} stays active" if active in site.twins else f"{active} has ended"
            raise Failure("service-failed", what, cause, "see holdfast-buildbot status")
        yield f"services are starting: {names}"
    until_s = active.detector.running_s + ACTIVATION_S
    while active in site.twins and active.detector.running_s < until_s:
        yield None
    status.refuse_failed_services(active.report)


def _reconfigure(site: Site, patience_s: float) -> Answer:
    number = site.reconfigs.ask()
    while site.reconfigs.done < number:
        if site.stop_signal is not None and site.active is None:
            _refuse_if_stopping(site)
        if (active := site.active) is None:
            yield "no master is active"
        elif active.detector.blocked_s > patience_s + REPORT_S:
            raise _no_progress(active, patience_s)
        else:
            yield "the active master reconfigures. If that hangs, holdfast-buildbot restart ends it"
    if site.reconfigs.failure is not None:
        raise site.reconfigs.failure
    while (late := list(filter(_is_following, site.twins))) and site.active:
        yield f"{late[0]} follows"
    return _said("Reconfigured.", warnings=status.of(site)["warnings"])


def _refuse_if_stopping(site: Site) -> None:
    if site.stop_signal is not None:
        advice = "wait with holdfast-buildbot stop, then run holdfast-buildbot start"
        raise Failure("stopping", "the site is stopping", advice=advice)


def _refuse_if_failed(site: Site, generation: int) -> None:
    _refuse_if_stopping(site)
    if site.generation < generation and site.refused is not None:
        raise site.refused[1]
    if site.failure is not None:
        raise site.failure
    if site.crash is not None and site.crash[0] >= generation:
        what = "the new master has ended, and is started again"
        raise Failure("bad-configuration", what, site.crash[1], "see holdfast-buildbot status")


def _refuse_if_stalled(site: Site, patience_s: float) -> None:
    for twin in site.twins:
        idle_s = (
            twin.detector.stalled_s if twin.role == STARTING else twin.detector.blocked_s - REPORT_S
        )
        if twin.generation == site.asked and idle_s > patience_s:
            raise _no_progress(twin, patience_s)


def _no_progress(twin: Twin, seconds: float) -> Failure:
    what = f"{twin} has shown no progress for {seconds:g} s"
    advice = "it goes on; see holdfast-buildbot status"
    return Failure("time-out", what, twin.report.last_line, advice)


def _is_led_by(site: Site, generation: int) -> bool:
    return site.active is not None and site.active.generation >= generation


def _older(site: Site, generation: int) -> list[Twin]:
    """Returns the masters that must end, beginning with the one that the others wait for."""
    old = (one for one in site.twins if one.generation < generation)
    return sorted(old, key=lambda one: (one.role != DRAINING, one.role == ACTIVE))


def _is_slow(twin: Twin) -> bool:
    is_busy = twin.report.build_count > 0 or twin.detector.lingering_s > LINGERING_S
    return twin.role == DRAINING and is_busy


def _is_stuck(twin: Twin) -> bool:
    is_due = twin.signalled is signal.SIGTERM or not twin.report.build_count
    return twin.detector.blocked_s > LINGERING_S or (
        is_due and twin.detector.leaving_s > LINGERING_S
    )


def _is_following(twin: Twin) -> bool:
    return twin.report.reconfig < twin.orders.reconfig and not twin.is_leaving


def _held_up(old: list[Twin]) -> str:
    return f"{status.holding_up(old[0])}. {status.HURRY}" if old else "no master is active"


def _starting(site: Site) -> str | None:
    starting = (one for one in site.twins if one.role == STARTING)
    return next((f"{one} is starting. {one.report.last_line}" for one in starting), None)


def _said(*lines: str | None, warnings: Iterable[str] = ()) -> dict[str, Any]:
    return {"lines": [*filter(None, lines), *(f"warning: {one}" for one in warnings)]}
