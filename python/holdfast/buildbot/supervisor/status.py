"""Describes the site for ``holdfast-buildbot status``, as JSON and as text."""

from __future__ import annotations

import os
import shutil
import time
from typing import TYPE_CHECKING, Any

from holdfast import __version__
from holdfast.buildbot.supervisor import directory, wire

if TYPE_CHECKING:
    from collections.abc import Iterator

    from holdfast.buildbot.supervisor.site import Site
    from holdfast.buildbot.supervisor.twin import Twin

SCHEMA = "holdfast.buildbot-status/v1"
VERDICTS = {
    "healthy": (0, "Running, with a standby."),
    "no-standby": (6, "Running, without a standby."),
    "no-active": (4, "No master is active. Connections wait for one."),
    "not-running": (3, "Not running."),
}
"""The exit code and the first line of each."""
FILES_SHOWN_MAX = 5
FULL_BYTES = 1 << 20


def of(site: Site) -> dict[str, Any]:
    """Returns the status of a running site."""
    active = site.active
    verdict = "no-active" if active is None else "healthy" if site.standby else "no-standby"
    is_queued = active is not None and active.generation < site.generation
    return {
        **_empty(verdict),
        "supervisor": {"pid": os.getpid(), "version": __version__},
        "masters": [_master(one) for one in site.twins if not one.orders.is_trial],
        "node": site.node.status(),
        "restart": "starting" if site.is_trying else "queued" if is_queued else None,
        "is_stopping": site.stop_signal is not None,
        "warnings": list(dict.fromkeys(_warnings(site))),
    }


def of_stopped() -> dict[str, Any]:
    """Returns the status of a directory without a supervisor."""
    pid = directory.stock_master()
    warnings = [f"Buildbot runs here without the supervisor, as process {pid}"] if pid else []
    return {**_empty("not-running"), "warnings": warnings}


def newer_version(site: Site) -> str | None:
    """Says so if the masters run another release than the supervisor."""
    current = (one.report.version for one in site.twins if one.generation == site.generation)
    for version in set(current) - {"", __version__}:
        return (
            f"the masters run Holdfast {version}; the supervisor and the node stay at "
            f"{__version__} until the next stop and start"
        )
    return None


def text(status: dict[str, Any]) -> Iterator[str]:
    """Yields the lines for people."""
    yield VERDICTS[status["verdict"]][1]
    for one in status["masters"]:
        count, builds = one["running_builds"], ", ".join(one["builds"])
        more = ", …" if count > len(one["builds"]) else ""
        doing = f"  building {count}: {builds}{more}" if count else ""
        role = one["role"] + (", stopping" if one["is_stopping"] else "")
        yield f"  master {one['slot']}  {role:9}  pid {one['pid']}  since {one['started']}{doing}"
    if node := status["node"]:
        where = f"pid {node['pid']}  {node['endpoint']}" if node["pid"] else "not running"
        yield f"  node      {where}"
    if status["is_stopping"]:
        yield "The site is stopping."
    elif status["restart"] == "queued":
        yield "A restart is queued: it continues when a standby is ready and no master drains."
    elif status["restart"]:
        yield "A new master is starting."
    yield from (f"warning: {warning}" for warning in status["warnings"])


def _empty(verdict: str) -> dict[str, Any]:
    return {
        "schema": SCHEMA,
        "verdict": verdict,
        "supervisor": None,
        "masters": [],
        "node": None,
        "restart": None,
        "is_stopping": False,
    }


def _master(twin: Twin) -> dict[str, Any]:
    return {
        "slot": twin.orders.slot,
        "role": twin.role,
        "pid": twin.pid,
        "started": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(twin.started_at)),
        "is_stopping": twin.is_leaving and twin.role != wire.DRAINING,
        "running_builds": twin.report.build_count,
        "builds": twin.report.builds,
    }


def _warnings(site: Site) -> Iterator[str]:
    if site.refused is not None and site.refused[0] > site.generation:
        yield f"the last restart has failed, and the old code runs: {site.refused[1].cause}"
    for failure in filter(None, (site.failure, site.reconfig_failure)):
        yield f"{failure.what}: {failure.cause}"
    for twin in site.twins:
        report = twin.report
        yield from report.warnings
        if report.has_rival:
            yield "the active master runs in another directory on the same database"
        if twin.role == wire.STANDBY and report.errors:
            yield f"{twin} has not followed a reconfiguration: {report.errors[0]}"
        elif twin.generation == site.generation and (names := _undeployed(twin, site.deployed)):
            more = " and others" if len(names) > FILES_SHOWN_MAX else ""
            yield (
                f"{twin} has loaded changes that nobody has deployed, in "
                f"{', '.join(names[:FILES_SHOWN_MAX])}{more}. To deploy them, run restart"
            )
    if shutil.disk_usage(".").free < FULL_BYTES:
        yield "the disk is full: hooks and builds wait until it has space"
    if site.node.trouble and site.node.status():
        yield f"the site runs without its node: {site.node.trouble}"
    yield from filter(None, [newer_version(site)])


def _undeployed(twin: Twin, deployed: dict[str, str]) -> list[str]:
    report = twin.report
    if twin.role == wire.STARTING or report.reconfig < twin.orders.reconfig:
        return []
    names = sorted(name for name, one in report.files.items() if deployed.get(name, one) != one)
    files = [name for name in names if name != wire.CONFIGURATION]
    # A configuration may differ at each load. That is worth a warning only after a crash.
    return files or (names if twin.is_replacement else [])
