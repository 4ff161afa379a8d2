"""``up``: brings this machine to the settings. It plans all steps before it takes one."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from . import (
    backup,
    database,
    deploy,
    directory,
    host,
    inner_tls,
    installation,
    master,
    node,
    patroni,
    programs,
    proxy,
    render,
    restart,
    services,
    tls,
)
from .directory import Site
from .errors import InTheWay
from .services import File, Service

UNFINISHED = host.STATE / "up.unfinished"
FOUNDING = host.STATE / "founding"
"""Exists while this machine's data is from a ``found`` or ``restore`` and has never served."""
_HOSTS = Path("/etc/hosts")
_PROGRAM = host.STATE / "program"
"""The digest of the shipped files at the last ``up``."""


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
    with host.in_turn("deploy"):
        _up(site, options)


def has_new_program() -> bool:
    """Whether another release has run the last ``up``, so that all files may differ."""
    return host.read(_PROGRAM) != _program()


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
        # The master's packages wait for its stop. Patroni runs on, or the primary would move.
        if one.name != "buildbot" or host.is_off(master.UNIT):
            yield Step(f"Install /opt/{one.name}", one.install)
        elif deploy.is_due(site):
            yield Step(f"Check that the packages for /opt/{one.name} can be had", one.try_out)


def _up(site: Site, options: Options) -> None:
    programs.require_packages(site)
    steps = [*preparation(site), *(_operation(site, options) if site.is_founded else ())]
    if options.dry_run:
        last = deploy.load()
        otherwise = _pending(last.waits, last.help) if last.is_pending else "Nothing to change."
        print("\n".join(map(_describe, steps)) or otherwise)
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
    _change(site, steps)
    if site.has_master and proxy.stranded_workers(site.settings):
        host.say("An old proxy process still holds workers, and checks no master.")
        host.say("At a quiet moment, run holdfast-site up --cut-builds.")
    elif steps:
        host.say("Next, when all machines are up: holdfast-site check --wait")


def _change(site: Site, steps: list[Step]) -> None:
    # Scripts that upgrade one machine after the other rely on this wait.
    is_upgrade = site.has_master and not (
        programs.buildbot(site).is_current and services.buildbot(site).is_written
    )
    if steps:
        host.write(UNFINISHED, "")
    perform(steps)
    if has_new_program():
        host.write(_PROGRAM, _program())
    UNFINISHED.unlink(missing_ok=True)
    was_pending = deploy.load().is_pending
    wait = restart.follow(site, waits_for_builds=is_upgrade)
    if steps:
        print(f"Changed {site.name} in {len(steps)} steps.")
    if wait:
        print(_pending(wait.what, wait.help))
    elif was_pending and host.is_active(master.UNIT):
        print("The master is ready, and runs the installed files.")
    elif not steps:
        print("Nothing to change.")


def _pending(what: str, advice: str) -> str:
    return f"Pending: the master follows by itself; {what}.\n   help: {advice}"


def _program() -> str:
    files = [directory.SHIPPED / "haproxy.cfg", *sorted(directory.SHIPPED.glob("site/*"))]
    return host.digest_of(*map(host.digest, files))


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
        tls.refuse_plain_site()
        database.require_source(site)
        if not tls.has_files():
            yield Step("Make the database's certificate", tls.make_files)
    if not inner_tls.has_files(site):
        yield Step("Make the machines' certificate", partial(inner_tls.make_files, site))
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
        if service.unit == master.UNIT:
            yield from _deploying(site, service)
        elif not service.is_current:
            yield _applying(service, site)
    if not site.settings.database:
        settings = patroni.configuration(site)
        if settings is None or patroni.limits_lag(settings):
            lift = partial(patroni.lift_lag_limit, site)
            yield Step(f"Give Patroni's settings in the cluster a {patroni.LAG}", lift)


def _deploying(site: Site, service: Service) -> Iterator[Step]:
    paths = list(installation.changes(site))
    if deploy.is_due(site):
        what = installation.listed(paths) or "the configuration"
        request = partial(deploy.request, site)
        yield Step(
            f"Deploy {what} in {master.DIRECTORY}, for a new process", request, service.files
        )
    if not host.is_enabled(master.UNIT):
        yield Step(f"Enable {master.UNIT}", service.enable)


def _last_steps(site: Site, options: Options) -> Iterator[Step]:
    workers = proxy.workers(site.settings.workers_port)
    may_reload = options.cut_builds or not workers
    turns_to_tls = may_reload and proxy.is_plain(site) and inner_tls.do_all_masters_offer(site)
    service = services.haproxy(site, turns_to_tls=turns_to_tls)
    if turns_to_tls:
        turn = partial(_turn_to_tls, site)
        yield Step("Reload haproxy, to reach the masters with TLS", turn, service.files)
    will_strand = workers and not service.is_current
    if options.cut_builds and (will_strand or proxy.stranded_workers(site.settings)):
        restart = partial(host.run, "systemctl", "restart", "haproxy")
        yield Step("Restart haproxy, to end its old processes", restart, cuts_builds=True)
    if not backup.is_begun(site):
        start = partial(host.run, "systemctl", "start", "--no-block", backup.UNIT)
        yield Step("Start the first backup", start)


def _turn_to_tls(site: Site) -> None:
    """Makes the file anew, because a deploy in the same run may have changed the watchdog."""
    services.haproxy(site, turns_to_tls=True).apply()


def _joining(site: Site, options: Options) -> Step:
    dead = node.predecessors(site)
    if dead and not options.replace:
        what = f"this machine is new, and the cluster still counts on the node {', '.join(dead)}"
        raise InTheWay(what, "if that machine is lost for good, run holdfast-site up --replace")
    what = "Join the cluster" + (f" in place of {', '.join(dead)}" if dead else "")
    return Step(what, partial(node.join, site, dead))


def _applying(service: Service, site: Site) -> Step:
    if not host.is_active(service.unit):
        return Step(f"Start {service.unit}", service.apply, service.files)
    if service.is_written:
        return Step(f"Enable {service.unit}", service.apply)
    cuts_builds = False
    if service.unit == "keepalived" and proxy.workers(site.settings.workers_port):
        # With another address, interface or id, it gives the address up.
        file = service.files[0]
        cuts_builds = _words(host.read(file.path) or "") != _words(file.text)
    what = f"{service.verb.capitalize()} {service.unit}"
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
