"""Replaces this machine's master with a process that has the last deploy, and looks at the result.

A standby restarts at once. The active master drains only when no standby with other files could
follow it, one with its own files is ready, and no other master drains. If the new process keeps
exiting, the last files that ran come back (:mod:`.fallback`), and the deploy has failed.

Each round reads the record and the machine anew. So ``up`` can leave the rest to ``finish``, which
systemd runs, also after an interruption or a reboot.
"""

from __future__ import annotations

import contextlib
import enum
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from . import database, deploy, directory, fallback, host, master, node, reports
from .deploy import Deploy
from .directory import Site
from .errors import Failure

START_S = 600
"""How long ``up`` waits for a master to become ready, or to hand over."""
EXITS_MAX = 1
"""A starting master may exit once, as after a fail-over of the database."""
_PAUSE_S = 5
_NOW = f"not to wait, run systemctl stop {master.UNIT}, and then holdfast-site up"
_CUT = f"not to wait, run systemctl kill --kill-whom=main {master.UNIT}; its builds then run again"
_KEEP = "leave this master running, because no other is known to be ready; see holdfast-site check"


class For(enum.Enum):
    """What a deploy waits for."""

    OTHERS = enum.auto()
    BUILDS = enum.auto()
    EXIT = enum.auto()
    START = enum.auto()


@dataclass(frozen=True)
class Wait:
    """Why a deploy has not ended, and how to stop waiting."""

    kind: For
    what: str
    help: str


def follow(site: Site, *, waits_for_builds: bool) -> Wait | None:
    """Takes the deploy as far as this machine can by itself. Returns what is left."""
    said, deadline = "", 0.0
    # The cause of earlier exits may be gone.
    deploy.save(replace(deploy.load(), new_runs=[]))
    while wait := advance(site):
        if wait.kind is For.OTHERS or (wait.kind is For.BUILDS and not waits_for_builds):
            break
        if wait.what != said:
            said, deadline = wait.what, time.monotonic() + START_S
            host.say(f"Waiting for the master: {said}")
            if wait.kind is For.BUILDS:
                host.say(f"   help: {wait.help}. After Ctrl-C, the deploy goes on by itself")
        is_late = time.monotonic() > deadline
        if wait.kind is For.EXIT and is_late:
            break
        if wait.kind is For.START and (is_late or _keeps_exiting(deploy.load())):
            how = f"is not ready after {START_S} s" if is_late else "exits while it starts"
            log = master.end_of_log(has_exited=not is_late)
            raise Failure(f"the new master {how}:\n{log}", _correct(site))
        time.sleep(_PAUSE_S if wait.kind is For.BUILDS else 1)
    return wait


def finish(path: Path) -> None:
    """Runs the command: takes a pending deploy to its end, however long that takes."""
    said = None
    while True:
        with host.in_turn("deploy"):
            wait = advance(directory.load(path))
        if wait is None:
            return
        if wait != said:
            said = wait
            host.say(f"Waiting for the master: {wait.what}")
        time.sleep(_PAUSE_S)


def advance(site: Site) -> Wait | None:
    """One round. Returns ``None`` if nothing is pending afterwards."""
    last = deploy.save(deploy.load() if site.has_master else Deploy())
    if not last.is_pending:
        return None
    wait = _round(site, last)
    last = deploy.load()
    if wait:
        deploy.save(_count_runs(site, replace(last, waits=wait.what, help=wait.help), wait))
    elif last.undone_for:
        what = "the new master exits while it starts, so the last files that ran are back"
        deploy.save(replace(last.failed(what), help=_correct(site)))
        raise Failure(f"{what}:\n{last.undone_for}", _correct(site))
    else:
        if not host.is_off(master.UNIT):
            fallback.confirm(site)
        deploy.save(replace(last, waits="", help="", new_runs=[]))
    return wait


def _count_runs(site: Site, last: Deploy, wait: Wait) -> Deploy:
    """Turns a deploy back if its master keeps exiting. Exits during an outage do not count."""
    if wait.kind is not For.START:
        return replace(last, new_runs=[])
    run = host.run_of(master.UNIT)
    if not run or run in last.new_runs:
        return last
    last = replace(last, new_runs=[*last.new_runs[-EXITS_MAX - 1 :], run])
    if _keeps_exiting(last) and fallback.is_usable(site):
        return last.undone(master.end_of_log(has_exited=True))
    return last


def _keeps_exiting(last: Deploy) -> bool:
    return len(last.new_runs[:-1]) > EXITS_MAX


def _correct(site: Site) -> str:
    return f"correct {site.path}, and run holdfast-site up again on each machine"


def _round(site: Site, last: Deploy) -> Wait | None:
    run, masters = host.run_of(master.UNIT), _masters(site)
    own = (masters or {}).get(master.name(), {})
    is_old = last.is_newer_than(run)
    if is_old:
        is_stopping = host.state_of(master.UNIT) == "deactivating"
        if run == last.drained_run or is_stopping or own.get("role") == "draining":
            return _draining(own, masters or {})
        if site.settings.inner_ports["pb"] in host.listening():
            return _obstacle(site, last, masters) or _drain(site, last, run, masters or {})
    if is_old or not last.is_installed:
        with _giving_up():
            _replace(site, last)
    if _start():
        # The cluster's answer is from before.
        masters = _masters(site)
    return None if host.is_off(master.UNIT) else _unreadiness(site, masters)


def _obstacle(site: Site, last: Deploy, masters: dict[str, Any] | None) -> Wait | None:
    """Why the active master must go on serving."""
    if masters is None:
        return Wait(For.OTHERS, "it waits for Holdfast, which does not answer", _KEEP)
    now = _NOW if any(one["role"] == "standby" for one in masters.values()) else _KEEP
    if draining := [name for name, one in masters.items() if one["role"] == "draining"]:
        return Wait(For.OTHERS, f"it waits until {draining[0]} has finished its builds", now)
    names = [name for name in site.settings.masters if name != site.name]
    with ThreadPoolExecutor(len(names)) as pool:
        answers = zip(names, pool.map(reports.of, (site.settings.machines[one] for one in names)))
    running = {name: one for name, one in answers if one and master.UNIT not in one.units_down}
    if lacking := [name for name, one in running.items() if not {*one.deployed} & {*last.marks}]:
        what = f"it waits for the same files on {' and '.join(lacking)}"
        return Wait(For.OTHERS, what, f"copy {site.path} and run holdfast-site up there; {now}")
    if old := [name for name, one in running.items() if one.runs_old_files]:
        return Wait(For.OTHERS, f"it waits for the restart on {' and '.join(old)}", now)
    ready = [one.master_name for one in running.values() if not one.deploy_waits]
    if not any("standby" in _roles(name, masters) for name in ready):
        return Wait(For.OTHERS, "it waits until a standby with the new files is ready", now)
    return None


def _drain(site: Site, last: Deploy, run: str, masters: dict[str, Any]) -> Wait:
    with _giving_up():
        _require_source(site, last)
    host.say(f"Drain {master.UNIT}")
    # The unit restarts it. A job of systemctl stop would keep systemd from starting or reloading
    # Patroni, the node and the proxy until the last build has ended.
    host.run("systemctl", "kill", "--kill-whom=main", "--signal=USR1", master.UNIT)
    deploy.save(replace(last, drained_run=run))
    return _draining({}, masters)


def _draining(own: dict[str, Any], masters: dict[str, Any]) -> Wait:
    drain = own.get("drain")
    if not (drain and drain["count"] and any(one["role"] == "active" for one in masters.values())):
        others = {one["role"] for name, one in masters.items() if name != master.name()}
        advice = _CUT if others & {"active", "standby"} else _KEEP
        return Wait(For.EXIT, "it hands over to a standby, and stops", advice)
    more = f" and {drain['count'] - 1:,} more" if drain["count"] > 1 else ""
    what = f"another master is active, and it finishes {''.join(drain['builds'][:1])}{more}"
    return Wait(For.BUILDS, what, _CUT)


def _replace(site: Site, last: Deploy) -> None:
    _require_source(site, last)
    if not host.is_off(master.UNIT):
        last = deploy.save(replace(last, must_start=True, waits="it restarts"))
        host.say(f"Stop {master.UNIT}")
        host.stop(master.UNIT)
    if not last.is_installed:
        deploy.install(site, last)


def _require_source(site: Site, last: Deploy) -> None:
    """Nobody has asked for an edit that was made after ``up``, and it may be half done."""
    if not (last.is_installed or last.undone_for) and deploy.digest(site) != last.whole:
        raise Failure(f"{site.path} has changed since the last up", "run holdfast-site up")


@contextlib.contextmanager
def _giving_up() -> Iterator[None]:
    """Ends a deploy that fails, so that it does not stop the master again and again."""
    try:
        yield
    except (Failure, OSError) as error:
        what = error.what if isinstance(error, Failure) else str(error)
        _start()
        deploy.save(deploy.load().failed(f"its deploy has failed: {what.splitlines()[0]}"))
        raise


def _start() -> bool:
    last = deploy.load()
    if last.must_start:
        host.say(f"Start {master.UNIT}")
        host.run("systemctl", "start", master.UNIT)
        deploy.save(replace(last, must_start=False))
    return last.must_start


def _unreadiness(site: Site, masters: dict[str, Any] | None) -> Wait | None:
    # The cluster may still have the role of the previous process, which has closed its port.
    is_serving = site.settings.inner_ports["www"] in host.listening()
    if is_serving and _roles(master.name(), masters or {}) & {"active", "standby"}:
        return None
    if masters is None or not database.can_commit(site):
        what = f"it waits for {'Holdfast' if masters is None else 'the database'}"
        return Wait(For.OTHERS, what, "bring the other machines up, and run holdfast-site check")
    return Wait(For.START, "its new process is not ready", f"see {master.DIRECTORY}/twistd.log")


def _masters(site: Site) -> dict[str, Any] | None:
    """What ``holdfast status`` says of each master, by name. One without a lease has no role."""
    status = node.status(site)
    if not status or status["verdict"] not in ("healthy", "degraded"):
        return None
    return {one["master"]: one for one in (status.get("buildbot") or {}).get("masters", ())}


def _roles(name: str, masters: dict[str, Any]) -> set[str | None]:
    """A master's role. Lines that were installed by hand may have chosen a ``master_name``."""
    names = [name] if name in masters else [one for one in masters if ":/" not in one]
    return {masters[one]["role"] for one in names}
