"""Installs the master's packages, files and unit, and records that it needs a fresh process.

Files are installed beside a running master, so that ``up`` can check them. Packages are not,
because a master imports them late. They wait for :mod:`.restart`, with the files that need them.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from pathlib import Path

from . import fallback, host, installation, master, programs, services
from .directory import Site

PENDING = host.STATE / "deploy.pending"
"""While it exists, systemd runs ``holdfast-site finish``."""
_RECORD = host.STATE / "deploy.json"
_PIP_VARIABLES = r"(?i)PIP_\w+|\w+_proxy|SSL_CERT_\w+|\w+_CA_BUNDLE"


@dataclass(frozen=True)
class Deploy:
    """The last deploy on this machine. A *run* is systemd's id of one start of the master."""

    whole: str = ""
    """The digest of all that it installs."""
    change: str = ""
    """The same with only the changed files, because machines may differ in others."""
    is_installed: bool = False
    old_run: str = ""
    """The run at the end of the installation. Each later one has loaded the new files."""
    drained_run: str = ""
    must_start: bool = False
    """Otherwise a stopped master stays stopped, because an administrator has stopped it."""
    waits: str = ""
    """Why it has not ended. Empty once a fresh master was seen to be ready."""
    help: str = ""
    has_failed: bool = False
    """Only the next ``up`` goes on then."""
    variables: dict[str, str] = field(default_factory=dict)
    """How pip has reached its index in ``up``."""
    new_runs: list[str] = field(default_factory=list)
    """The last runs that were not ready, although the database and the cluster answered."""
    undone_for: str = ""
    """The log of a master that could not start. The deploy now installs the last files that ran."""

    @property
    def is_pending(self) -> bool:
        """Whether it goes on by itself."""
        return bool(self.waits) and not self.has_failed

    @property
    def marks(self) -> list[str]:
        """Two machines have the same deploy if they share one of these."""
        return [self.whole, self.change] if self.whole else []

    def is_newer_than(self, run: str) -> bool:
        """Whether a running master lacks this deploy."""
        return bool(run and self.whole) and (not self.is_installed or run == self.old_run)

    def undone(self, log: str) -> Deploy:
        """The same deploy, turned back. Other machines no longer take it for theirs."""
        return replace(self, whole="", is_installed=False, new_runs=[], undone_for=log)

    def failed(self, why: str) -> Deploy:
        """The same deploy, given up."""
        return replace(self, waits=why, help="run holdfast-site up there", has_failed=True)


def load() -> Deploy:
    """It is empty on a new machine."""
    fields = json.loads(host.read(_RECORD) or "{}")
    return Deploy(**{name: fields[name] for name in fields.keys() & Deploy.__dataclass_fields__})


def save(deploy: Deploy) -> Deploy:
    """Stores it. The caller has the lock ``deploy``."""
    if deploy.is_pending and not PENDING.exists():
        host.write(PENDING, "")
    if deploy != load():
        host.write(_RECORD, json.dumps(asdict(deploy)))
    if not deploy.is_pending:
        PENDING.unlink(missing_ok=True)
    return deploy


def is_due(site: Site) -> bool:
    """Whether the site's directory asks for more than the last deploy gives."""
    last = load()
    if last.has_failed or last.whole != digest(site) or not host.is_active(master.UNIT):
        return True
    is_in_place = services.buildbot(site).is_written and programs.buildbot(site).is_current
    return last.is_installed and not (is_in_place and not installation.changes(site))


def request(site: Site) -> None:
    """Begins a deploy. If its files are broken, the previous deploy stays as it was."""
    last, whole, run = load(), digest(site), host.run_of(master.UNIT)
    new = Deploy(
        whole=whole,
        change=last.change if whole == last.whole else _digest(site, installation.changes(site)),
        drained_run=last.drained_run,
        must_start=not host.is_active(master.UNIT),
        waits="its restart has not begun",
        help="see journalctl -u holdfast-site-finish",
    )
    if not programs.buildbot(site).is_current:
        variables = {k: v for k, v in os.environ.items() if re.fullmatch(_PIP_VARIABLES, k)}
        save(replace(new, variables=variables))
        return
    save(new.failed("up has not finished installing its files"))
    try:
        install_files(site)
    except BaseException:
        # A master that has started meanwhile may have loaded the broken files.
        if installation.is_whole() and host.run_of(master.UNIT) == run:
            save(last)
        raise
    _conclude(site, new)


def install(site: Site, deploy: Deploy) -> Deploy:
    """Installs what has waited for the master's stop."""
    if deploy.undone_for:
        host.say(f"Put the last files that ran back into {master.DIRECTORY}")
        with fallback.unpacked(site) as previous:
            installation.install(previous, partial(master.check, site))
        return _conclude(site, deploy)
    environment = programs.buildbot(site)
    if not environment.is_current:
        host.say(f"Install /opt/{environment.name}")
        environment.install(deploy.variables)
    host.say(f"Update and check {master.DIRECTORY}")
    install_files(site)
    return _conclude(site, deploy)


def install_files(site: Site) -> None:
    """Installs the master's directory. Its check needs Holdfast's lines."""
    lines = services.master_lines(site)
    before = host.read(lines.path)
    host.write(lines.path, lines.text, mode=0o644)
    try:
        installation.install(site, partial(master.check, site))
    except BaseException:
        host.write(lines.path, before or lines.text, mode=0o644)
        raise


def digest(site: Site) -> str:
    """The digest of all that the site's directory asks of a master."""
    return _digest(site, installation.contents(site.path / "master"))


def _conclude(site: Site, deploy: Deploy) -> Deploy:
    if not deploy.undone_for:
        fallback.remember(site)
    services.buildbot(site).install()
    proxy = services.haproxy(site)
    if not proxy.is_written:
        host.say("Reload haproxy, whose limit for a silent master follows the watchdog")
        proxy.apply()
    return save(replace(deploy, is_installed=True, old_run=host.run_of(master.UNIT), variables={}))


def _digest(site: Site, files: Mapping[str, str | None]) -> str:
    """It is the same on each machine, even with a checkout or a version of Python of its own."""
    own = sorted(f"{path} {it}" for path, it in files.items() if ".git" not in Path(path).parts)
    environment = programs.buildbot(site)
    texts = [one.text for one in services.buildbot(site).files]
    return host.digest_of(host.digest(environment.wheel), environment.requirements, *texts, *own)
