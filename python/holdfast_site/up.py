"""``up``: brings this machine to the settings. It plans all steps before it takes one."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from . import backup, database, directory, host, master, node, programs, proxy, render, services
from .directory import Site
from .errors import Failure, InTheWay
from .services import File, Service

UNFINISHED = host.STATE / "up.unfinished"
FOUNDING = host.STATE / "founding"
"""Exists while this machine's data is from a ``found`` or ``restore`` and has never served."""
_HOSTS = Path("/etc/hosts")
_DRAINS = ", which first finishes its builds"


@dataclass(frozen=True)
class Step:
    """One change to this machine."""

    what: str
    do: Callable[[], object]
    files: tuple[File, ...] = ()
    cuts_builds: bool = False


@dataclass(frozen=True)
class Options:
    """The flags of ``up``."""

    replace: bool = False
    cut_builds: bool = False
    dry_run: bool = False


def up(site: Site, options: Options) -> None:
    """Runs the command."""
    programs.require_packages(site)
    steps = [*preparation(site), *(_operation(site, options) if site.is_founded else ())]
    if options.dry_run:
        print("\n".join(map(_describe, steps)) or "Nothing to change.")
        return
    if not options.cut_builds and (cutting := [one.what for one in steps if one.cuts_builds]):
        what = f"this would cut running builds: {'; '.join(cutting)}"
        raise InTheWay(what, "at a quiet moment, run holdfast-site up --cut-builds")
    if not site.is_founded:
        perform(steps)
        host.say("The programs are ready. The site is not founded, so nothing was started.")
        host.say("Next: run holdfast-site found on one machine, and copy its directory here.")
        return
    directory.protect_secrets(site)
    if steps:
        host.write(UNFINISHED, "")
    perform(steps)
    UNFINISHED.unlink(missing_ok=True)
    print(f"Changed {site.name} in {len(steps)} steps." if steps else "Nothing to change.")
    if site.has_master and proxy.stranded_workers(site.settings):
        host.say("An old proxy process still holds workers, and checks no master.")
        host.say("At a quiet moment, run holdfast-site up --cut-builds.")
    elif steps:
        host.say("Next, when all machines are up: holdfast-site check --wait")


def perform(steps: list[Step]) -> None:
    """Says what each step does, and does it."""
    for step in steps:
        host.say(step.what)
        step.do()


def preparation(site: Site) -> Iterator[Step]:
    """The steps that need no founded site."""
    present = host.read(_HOSTS) or ""
    hosts = File(_HOSTS, render.hosts(site.settings, present))
    if not hosts.is_current:
        write = partial(host.write, _HOSTS.resolve(), hosts.text, mode=0o644)
        yield Step(f"List the machines in {_HOSTS}", write, (hosts,))
    if not site.settings.database and (units := database.debian_servers()):
        mask = partial(host.run, "systemctl", "mask", "--now", "postgresql", *units)
        yield Step("Switch Debian's own PostgreSQL server off", mask)
    if site.has_master and not master.DIRECTORY.exists():
        yield Step(f"Create the user buildbot and {master.DIRECTORY}", master.make_home)
    for one in _outdated(site):
        # A master imports files late. Patroni runs on, because its stop would move the primary.
        if one.name == "buildbot" and host.is_active(master.UNIT):
            yield Step(f"Check that the packages for /opt/{one.name} can be had", one.try_out)
            yield Step(f"Stop {master.UNIT}{_DRAINS}", partial(host.stop, master.UNIT))
        yield Step(f"Install /opt/{one.name}", one.install)


def install_master(site: Site) -> None:
    """Installs the master's directory. Its check needs Holdfast's lines."""
    lines = services.master_lines(site)
    before = host.read(lines.path)
    host.write(lines.path, lines.text, mode=0o644)
    try:
        master.install(site)
    except Failure:
        host.write(lines.path, before or lines.text, mode=0o644)
        raise


def _operation(site: Site, options: Options) -> Iterator[Step]:
    if FOUNDING.exists():
        what = "this machine has the data of an unfinished found or restore"
        raise InTheWay(what, f"use a new machine; if the site was founded here, delete {FOUNDING}")
    for name, (_, path) in services.secrets(site).items():
        if services.lacks_secret(name, site):
            yield Step(
                f"Install {path}", partial(services.install_secret, name, site.secret(name), site)
            )
    if not node.has_data():
        yield _joining(site, options)
    if not site.settings.database:
        database.require_source(site)
    if site.has_master and site.settings.certificate:
        text = site.certificate()
        if not proxy.has_certificate(text):
            yield Step("Give the proxy the certificate", partial(proxy.install_certificate, text))
    for service in services.unwanted(site):
        is_in_front = service.unit in ("haproxy", "keepalived")
        cuts_builds = is_in_front and bool(proxy.workers(site.settings.workers_port))
        yield Step(f"Stop and disable {service.unit}", service.retire, cuts_builds=cuts_builds)
    yield from _services(site)
    if site.has_master:
        yield from _last_steps(site, options)


def _services(site: Site) -> Iterator[Step]:
    for service in services.of(site):
        is_master = service.unit == master.UNIT
        is_stopped = is_master and any(one.name == "buildbot" for one in _outdated(site))
        is_due = is_stopped or not service.is_current
        if is_master and (paths := master.changes(site)):
            names = ", ".join(paths) if len(paths) <= 3 else f"{len(paths)} files"
            yield Step(f"Update {names} in {master.DIRECTORY}", partial(install_master, site))
        elif is_master and is_due:
            yield Step("Check the master's configuration", partial(install_master, site))
        if is_due:
            yield _applying(service, site, is_stopped=is_stopped)


def _last_steps(site: Site, options: Options) -> Iterator[Step]:
    will_strand = not services.haproxy(site).is_current and proxy.workers(
        site.settings.workers_port
    )
    if options.cut_builds and (will_strand or proxy.stranded_workers(site.settings)):
        restart = partial(host.run, "systemctl", "restart", "haproxy")
        yield Step("Restart haproxy, to end its old processes", restart, cuts_builds=True)
    if not backup.is_begun(site):
        start = partial(host.run, "systemctl", "start", "--no-block", backup.UNIT)
        yield Step("Start the first backup", start)


def _joining(site: Site, options: Options) -> Step:
    dead = node.predecessors(site)
    if dead and not options.replace:
        what = f"this machine is new, and the cluster still counts on the node {', '.join(dead)}"
        raise InTheWay(what, "if that machine is lost for good, run holdfast-site up --replace")
    what = "Join the cluster" + (f" in place of {', '.join(dead)}" if dead else "")
    return Step(what, partial(node.join, site, dead))


def _applying(service: Service, site: Site, *, is_stopped: bool) -> Step:
    if is_stopped or not host.is_active(service.unit):
        return Step(f"Start {service.unit}", service.apply, service.files)
    if service.is_loaded and all(one.is_current for one in service.files):
        return Step(f"Enable {service.unit}", service.apply)
    cuts_builds = False
    if service.unit == "keepalived" and proxy.workers(site.settings.workers_port):
        # With another address, interface or id, it gives the address up.
        file = service.files[0]
        cuts_builds = _words(host.read(file.path) or "") != _words(file.text)
    note = _DRAINS if service.unit == master.UNIT else ""
    what = f"{service.verb.capitalize()} {service.unit}{note}"
    return Step(what, service.apply, service.files, cuts_builds)


def _outdated(site: Site) -> list[programs.Environment]:
    return [one for one in programs.environments(site) if not one.is_current]


def _words(text: str) -> list[str]:
    return re.sub("#.*", "", text).split()


def _describe(step: Step) -> str:
    lines = [step.what + (" (cuts running builds)" if step.cuts_builds else "")]
    for file in step.files:
        present, name = (host.read(file.path) or "").splitlines(), str(file.path)
        lines += difflib.unified_diff(present, file.text.splitlines(), name, name, lineterm="")
    return "\n".join(lines)
