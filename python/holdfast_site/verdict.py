"""Judges whether a site would survive the loss of a machine. Nothing here does any IO."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from .reports import Report
from .settings import REPORT_PORT, TLS_PORTS, Settings

CHECKS = (
    *("machine", "cluster", "database", "address", "proxy", "master"),
    *("workers", "builds", "backup", "certificate", "disk"),
)
"""The values of the metric's label ``check``."""
BACKUP_AGE_S_MAX = 26 * 3600
"""A day, the timer's random delay, and time for the dump."""
CERTIFICATE_LEFT_S_MIN = 7 * 86400
DISK_FREE_MIN = 0.1
_UP = "run holdfast-site up there"
_PATRONICTL = "/opt/patroni/bin/patronictl -c /etc/patroni"
_UNUSABLE = "workers-unusable"
"""A kind of sentence in a master's status."""
_FAILED = "service-failed"
"""Another. Most services start only on the active master, after a deploy has passed."""
_STALLED = "stalled"
"""The warning that is only a note: it must not block the restart or the deploy that ends it."""
_CHECK_OF_UNIT = {"keepalived": "address", "haproxy": "proxy", "buildbot@master": "master"}


@dataclass(frozen=True)
class Queue:
    """What Buildbot's database says. Times are Unix seconds."""

    workers: int
    running: int
    waiting_since: int | None
    last_build_at: int | None


@dataclass(frozen=True)
class Facts:
    """The site at one moment. ``None`` stands for no answer."""

    now: float
    reports: dict[str, Report | None]
    cluster: dict[str, Any] | None
    patroni: dict[str, dict[str, Any] | None]
    queue: Queue | str
    """Or why the database gave no answer."""
    limits_lag: bool = False


@dataclass(frozen=True)
class Problem:
    """One reason why no machine may fail now."""

    check: str
    what: str
    help: str


def problems(settings: Settings, facts: Facts) -> list[Problem]:
    """All that is wrong, in the order of ``CHECKS``."""
    reports = {name: one for name, one in facts.reports.items() if one}
    found = [*_machines(facts), *_cluster(facts.cluster), *_queue(settings, facts)]
    found += [*_proxies(settings, reports, facts.now), *_backups(reports, facts.now)]
    found += _deploys(reports)
    if not settings.database:
        found += [*_patronis(facts), *_replication(facts.patroni)]
    return sorted(found, key=lambda one: CHECKS.index(one.check))


def notes(facts: Facts) -> Iterator[str]:
    """What is left to do, although any machine may fail."""
    reports = {name: one for name, one in facts.reports.items() if one}
    if new := [name for name, one in reports.items() if one.has_new_program]:
        yield f"The new release is not yet applied on {', '.join(new)}: {_UP}."
    if plain := [name for name, one in reports.items() if one.has_plain_proxy]:
        yield (
            f"The proxy on {', '.join(plain)} reaches the masters without TLS. Once they all "
            f"answer on the ports {TLS_PORTS['pb']} and {TLS_PORTS['www']}, run "
            "holdfast-site up --cut-builds there at a quiet moment."
        )
    marks = {name: set(one.deployed) for name, one in reports.items() if one.deployed}
    for first, second in itertools.combinations(marks, 2):
        if not marks[first] & marks[second]:
            yield f"The masters on {first} and {second} run different files: copy them, and {_UP}."
            break
    if any(one["check"] == _STALLED for one in _site_warnings(facts.cluster)):
        yield "A scheduler, the distributor or a reporter is stalled: run holdfast status."


def metrics(found: list[Problem], now: float) -> str:
    """The text file for node_exporter."""
    counts = {check: sum(one.check == check for one in found) for check in CHECKS}
    lines = [
        "# HELP holdfast_site_problems What holdfast-site check has found.",
        "# TYPE holdfast_site_problems gauge",
        *(f'holdfast_site_problems{{check="{check}"}} {n}' for check, n in counts.items()),
        "# HELP holdfast_site_check_timestamp_seconds When it ran.",
        "# TYPE holdfast_site_check_timestamp_seconds gauge",
        f"holdfast_site_check_timestamp_seconds {now:.0f}",
    ]
    return "\n".join([*lines, ""])


def _machines(facts: Facts) -> Iterator[Problem]:
    for name, report in facts.reports.items():
        if report is None:
            what = f"{name} gives no report on port {REPORT_PORT}"
            yield Problem("machine", what, f"start the machine, open the port, or {_UP}")
            continue
        if report.is_unfinished:
            yield Problem("machine", f"{name} is not yet as the settings say", _UP)
        for unit in report.units_down:
            what = f"{unit} on {name} is stopped or disabled"
            yield Problem(_CHECK_OF_UNIT.get(unit, "machine"), what, f"see its journal, and {_UP}")
        if report.disk_free < DISK_FREE_MIN:
            what = f"the disk of {name} has {report.disk_free:.0%} free"
            yield Problem("disk", what, "make room: a full disk on the primary stops the site")
    if len({one.settings for one in facts.reports.values() if one}) > 1:
        yield Problem("machine", "site.conf differs between the machines", f"copy it, and {_UP}")
    if len({one.inner_certificate for one in facts.reports.values() if one} - {""}) > 1:
        advice = (
            "copy secrets/inner.pem from the oldest machine over each inner.pem of the machine "
            "that differs, and reboot that one"
        )
        yield Problem("certificate", "inner.pem differs between the machines", advice)


def _cluster(status: dict[str, Any] | None) -> Iterator[Problem]:
    if not status or status["verdict"] != "healthy" or not status["can_lose"]:
        yield Problem("cluster", "Holdfast cannot lose a node", "run holdfast doctor")
    for one in _site_warnings(status):
        if one["check"] != _STALLED:
            what = " ".join([f"holdfast status warns of {one['check']}", *one["names"]])
            yield Problem("master", what, one["help"])
    if status and status.get("buildbot"):
        for master in status["buildbot"]["masters"]:
            for line, kind in zip(master["held"], master.get("held_kinds") or ()):
                if kind == _UNUSABLE:
                    advice = "see its twistd.log, and restart those workers"
                    yield Problem("master", f"{master['master']} has {line}", advice)
                elif kind == _FAILED:
                    advice = "see its twistd.log, and deploy working files"
                    yield Problem("master", f"on {master['master']}, {line}", advice)


def _site_warnings(status: dict[str, Any] | None) -> list[dict[str, Any]]:
    sites = status["buildbot"]["sites"] if status and status.get("buildbot") else []
    return [one for site in sites for one in site["warnings"]]


def _deploys(reports: dict[str, Report]) -> Iterator[Problem]:
    for name, one in reports.items():
        if one.deploy_waits:
            old = "runs other files than those installed"
            state = old if one.runs_old_files else "has not finished its deploy"
            what = f"the master on {name} {state}; {one.deploy_waits}"
            yield Problem("master", what, one.deploy_help)


def _patronis(facts: Facts) -> Iterator[Problem]:
    """PostgreSQL replicates without Patroni, but nobody would promote it."""
    advice = "see journalctl -u patroni there"
    for name, status in facts.patroni.items():
        if status is None:
            what = f"Patroni on {name} does not answer, or hangs"
            yield Problem("database", what, f"{advice}, and restart it")
        elif status.get("cluster_unlocked"):
            yield Problem("database", f"Patroni on {name} sees no leader in Holdfast", advice)
    if facts.limits_lag:
        what = "Patroni would promote no replica after a large write"
        yield Problem("database", what, "run holdfast-site up")


def _may_be_promoted(status: dict[str, Any]) -> bool:
    return bool(status.get("sync_standby")) and not status.get("tags", {}).get("nofailover")


def _replication(servers: dict[str, dict[str, Any] | None]) -> Iterator[Problem]:
    reinit = f"{_PATRONICTL} reinit buildbot"
    primaries = {name: one for name, one in servers.items() if one and one.get("role") == "primary"}
    if len(primaries) != 1:
        yield Problem(
            "database", f"{len(primaries)} machines are primary", f"run {_PATRONICTL} list"
        )
        return
    [(primary, status)] = primaries.items()
    streams = [one for one in status.get("replication", ()) if one["state"] == "streaming"]
    for name in servers:
        if name != primary and name not in [one["application_name"] for one in streams]:
            advice = f"see journalctl -u patroni there; if it cannot catch up, run {reinit} {name}"
            yield Problem("database", f"the replica on {name} does not follow the primary", advice)
    heirs = [servers.get(one["application_name"]) for one in streams if one["sync_state"] == "sync"]
    if not any(one and _may_be_promoted(one) for one in heirs):
        yield Problem(
            "database",
            "no replica is synchronous and ready to be promoted",
            f"run {_PATRONICTL} list",
        )
    if status.get("pause"):
        yield Problem("database", "Patroni is paused", f"run {_PATRONICTL} resume")


def _proxies(settings: Settings, reports: dict[str, Report], now: float) -> Iterator[Problem]:
    holders = [name for name, one in reports.items() if one.has_address]
    if settings.address and len(holders) != 1:
        what = f"{settings.address.ip} is on {' and '.join(holders) or 'no machine'}"
        yield Problem("address", what, "see journalctl -u keepalived, and let VRRP pass")
    proxies = {
        name: one
        for name, one in reports.items()
        if name in settings.masters and "haproxy" not in one.units_down
    }
    for name in settings.masters:
        if blind := [one for one in proxies if name not in proxies[one].reached_masters]:
            what = f"the master on {name} does not answer the proxy on {', '.join(blind)}"
            yield Problem("master", what, "see its twistd.log, and open its inner ports")
    if shut_out := [name for name, one in proxies.items() if not one.open_masters]:
        what = f"no master takes workers from the proxy on {', '.join(shut_out)}"
        advice = f"see holdfast status, and open the masters' port {settings.inner_ports['pb']}"
        yield Problem("master", what, advice)
    for name, report in proxies.items():
        if report.stranded_workers:
            what = f"an old proxy process on {name} holds workers, and checks no master"
            yield Problem(
                "proxy", what, "at a quiet moment, run holdfast-site up --cut-builds there"
            )
        if report.certificate_end and report.certificate_end - now < CERTIFICATE_LEFT_S_MIN:
            what = f"the certificate on {name} has expired, or will within a week"
            yield Problem("certificate", what, f"renew its file, and {_UP}")


def _queue(settings: Settings, facts: Facts) -> Iterator[Problem]:
    queue = facts.queue
    if isinstance(queue, str):
        yield Problem("database", f"the database does not answer: {queue}", "see its log")
        return
    if queue.workers < settings.workers_min:
        what = f"{queue.workers} workers are connected; workers_min is {settings.workers_min}"
        yield Problem(
            "workers", what, "point the workers' host name at the site, and see their logs"
        )
    if settings.idle_minutes_max and queue.waiting_since and not queue.running:
        minutes = (facts.now - max(queue.waiting_since, queue.last_build_at or 0)) / 60
        if minutes > settings.idle_minutes_max:
            what = (
                f"requests wait for connected workers, but no build has run for {minutes:.0f} min"
            )
            yield Problem("builds", what, "see holdfast status, and the active master's twistd.log")


def _backups(reports: dict[str, Report], now: float) -> Iterator[Problem]:
    newest = max((one.backup_at or 0 for one in reports.values()), default=0)
    if now - newest > BACKUP_AGE_S_MAX:
        what = f"the newest backup is {(now - newest) / 3600:.0f} hours old"
        yield Problem(
            "backup", what if newest else "there is no backup", "run holdfast-site backup"
        )
