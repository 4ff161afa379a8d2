"""Answers the commands. Each answer is a generator, which yields until the site has got so far."""

from __future__ import annotations

import signal
from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Optional

from holdfast.buildbot.supervisor import status
from holdfast.buildbot.supervisor.wire import STARTING, Failure

if TYPE_CHECKING:
    from holdfast.buildbot.supervisor.site import Site

Answer = Generator[Optional[str], None, dict[str, Any]]
"""Yields what it waits for, returns the result, or raises a :class:`.Failure`."""


def to(request: dict[str, Any], site: Site) -> Answer:
    """Carries out a request."""
    command = request.get("command")
    if command == "status":
        return status.of(site)
    if command == "stop":
        site.stop(signal.SIGUSR1 if request.get("is_clean") else signal.SIGTERM)
        while request.get("waits") and not site.is_over:
            builds = sum(one.report.build_count for one in site.twins)
            yield f"running builds: {builds}"
        return _said("Stopped." if site.is_over else "Stopping.")
    if command == "start":
        return (yield from _start(site))
    if command == "restart":
        return (yield from _restart(site, waits=bool(request.get("waits"))))
    if command == "reconfig":
        return (yield from _reconfigure(site))
    raise Failure("usage", f"the running supervisor does not know the command {command!r}")


def _start(site: Site) -> Answer:
    while site.generation == 0:
        if site.refused is not None and site.is_over:
            raise site.refused[1]
        if site.refused is None:
            _refuse_if_stopping(site)
        yield _starting(site)
    while not (site.active or any(one.report.has_rival for one in site.twins)):
        _refuse_if_stopping(site)
        yield "an earlier master counts as active until it is known to be dead"
    while not (site.standby or site.failure):
        _refuse_if_stopping(site)
        yield _starting(site)
    return status.of(site)


def _restart(site: Site, *, waits: bool) -> Answer:
    _refuse_if_stopping(site)
    generation = site.restart()
    while site.generation < generation:
        _refuse_if_stopping(site)
        if not site.is_trying and site.refused is not None:
            failure = site.refused[1]
            what = "the new master does not start; the old ones go on"
            raise Failure(failure.code, what, failure.cause, failure.advice)
        yield _starting(site)
    while site.active is None or site.active.generation < generation:
        _refuse_if_stopping(site)
        if site.failure is not None:
            raise site.failure
        draining = site.draining
        # If the active master is leaving, the drain is this restart's own.
        if draining and site.active and not (site.active.is_leaving or waits):
            return _said(
                f"The configuration is good, and the restart is queued: {draining} still "
                f"finishes {_builds(draining.report.build_count)}.",
                status.newer_version(site),
            )
        yield f"{draining} drains" if draining else _starting(site)
    active = site.active
    while waits and any(one.generation < generation for one in site.twins):
        yield f"running builds: {site.draining.report.build_count if site.draining else 0}"
    old = [one for one in site.twins if one.generation < generation and one.report.build_count]
    rest = "".join(f" The old master finishes {_builds(x.report.build_count)}." for x in old)
    return _said(f"Restarted: {active} is active.{rest}", status.newer_version(site))


def _reconfigure(site: Site) -> Answer:
    number = site.reconfigure()
    while site.reconfigs_done < number:
        if site.stop_signal is not None and site.active is None:
            _refuse_if_stopping(site)
        yield "the active master reconfigures" if site.active else "no master is active"
    if site.reconfig_failure is not None:
        raise site.reconfig_failure
    while (
        late := [x for x in site.twins if x.report.reconfig < x.orders.reconfig]
    ) and site.active:
        yield f"{late[0]} follows"
    return _said("Reconfigured.", *(f"warning: {one}" for one in status.of(site)["warnings"]))


def _refuse_if_stopping(site: Site) -> None:
    if site.stop_signal is not None:
        advice = "wait with holdfast-buildbot stop, then run holdfast-buildbot start"
        raise Failure("stopping", "the site is stopping", advice=advice)


def _starting(site: Site) -> str | None:
    starting = (one for one in site.twins if one.role == STARTING)
    return next((f"{one} is starting. {one.report.last_line}" for one in starting), None)


def _builds(count: int) -> str:
    return "1 build" if count == 1 else f"{count} builds"


def _said(*lines: str | None) -> dict[str, Any]:
    return {"lines": list(filter(None, lines))}
