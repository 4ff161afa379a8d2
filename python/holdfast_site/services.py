"""The units that a machine runs, each with its files, and how they are brought up to date.

A stamp says which files a unit has loaded. It is written last, so that a run which was interrupted
between a file and its reload is finished by the next one.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from . import database, host, master, node, proxy, render
from .directory import Site
from .errors import InTheWay
from .patroni import DIRECTORY as _PATRONI

FINISH = "holdfast-site-finish.path"
UPKEEP = "holdfast-site-upkeep.timer"
_UNITS = Path("/etc/systemd/system")
_KEEPALIVED = Path("/etc/keepalived/keepalived.conf")
_OPTIONAL = (
    *(FINISH, master.UNIT, "keepalived", "haproxy"),
    *("holdfast-site-check.timer", "holdfast-site-backup.timer", UPKEEP),
)
"""In the order of their stop. Patroni is not among them, because it has data."""


@dataclass(frozen=True)
class File:
    """A file that ``up`` keeps as the settings say."""

    path: Path
    text: str

    @property
    def is_current(self) -> bool:
        """Whether the machine has this text."""
        return host.read(self.path) == self.text


@dataclass(frozen=True)
class Service:
    """A unit. ``verb`` is the command of systemctl that makes it load changed files."""

    unit: str
    verb: str
    files: tuple[File, ...] = ()
    check: Callable[[str], None] | None = None
    """Refuses a new text of the first file, before it replaces a working one."""

    @property
    def is_loaded(self) -> bool:
        """Whether the unit has been told of these files."""
        return not self.files or host.read(self._stamp) == self._digest

    @property
    def is_behind(self) -> bool:
        """Whether ``up`` has loaded other files than the settings ask for now."""
        return host.read(self._stamp) not in (self._digest, None)

    @property
    def is_written(self) -> bool:
        """Whether the files are in place, and the unit has been told."""
        return all(one.is_current for one in self.files) and self.is_loaded

    @property
    def is_current(self) -> bool:
        """Whether ``apply`` has nothing to do."""
        return self.is_written and host.is_active(self.unit) and host.is_enabled(self.unit)

    def write(self) -> None:
        """Writes the files that differ."""
        changed = [one for one in self.files if not one.is_current]
        if changed and self.check:
            self.check(self.files[0].text)
        if changed:
            self._stamp.unlink(missing_ok=True)
        for file in changed:
            _install(file)

    def install(self) -> None:
        """Writes the files for the unit's next start."""
        self.write()
        if not self.is_loaded:
            host.run("systemctl", "daemon-reload")
            host.write(self._stamp, self._digest)

    def enable(self) -> None:
        """Lets the unit start with the machine."""
        host.run("systemctl", "enable", self.unit)

    def apply(self) -> None:
        """Writes the files, and starts the unit or has it load them."""
        self.write()
        if not self.is_loaded:
            host.run("systemctl", "daemon-reload")
        self.enable()
        if not host.is_active(self.unit):
            host.run("systemctl", "start", self.unit)
        elif not self.is_loaded:
            host.run("systemctl", self.verb, self.unit)
        host.write(self._stamp, self._digest)

    @property
    def was_applied(self) -> bool:
        """Whether ``up`` has started this unit."""
        return self._stamp.exists()

    def retire(self) -> None:
        """Undoes ``apply``, except for the files."""
        host.run("systemctl", "disable", "--now", self.unit)
        self._stamp.unlink()

    @property
    def _stamp(self) -> Path:
        return host.STATE / f"{self.unit}.loaded"

    @property
    def _digest(self) -> str:
        return host.digest_of(*(one.text for one in self.files))


def of(site: Site) -> list[Service]:
    """This machine's services, in the order of their start."""
    services = [Service("holdfast", "start")]
    if not site.settings.database:
        services.append(patroni(site))
    if site.has_master:
        services.append(haproxy(site))
        if site.settings.address:
            services.append(keepalived(site))
        services += [_own("finish.path", "finish.service", site), buildbot(site)]
        timers = ("check", "backup", "upkeep")
        services += [_own(f"{name}.timer", f"{name}.service", site) for name in timers]
    return [*services, _own("report.socket", "report@.service", site)]


def unwanted(site: Site) -> list[Service]:
    """The services that ``up`` has started, and that the settings no longer ask for."""
    wanted = [one.unit for one in of(site)]
    others = [Service(unit, "stop") for unit in _OPTIONAL if unit not in wanted]
    return [one for one in others if one.was_applied]


def patroni(site: Site) -> Service:
    """PostgreSQL under Patroni."""
    file = File(_PATRONI / "patroni.yml", render.patroni(site, database.programs(site)))
    return Service("patroni", "reload", (file, _unit("patroni.service", site)))


def haproxy(site: Site, *, turns_to_tls: bool = False) -> Service:
    """The proxy. A reload cuts no worker."""
    extra = host.read(site.path / "haproxy.extra.cfg") or ""
    is_plain = proxy.is_plain(site) and not turns_to_tls
    text = render.proxy(site.settings, extra, master.watchdog_s(), is_plain=is_plain)
    return Service("haproxy", "reload", (File(proxy.FILE, text),), proxy.check)


def keepalived(site: Site) -> Service:
    """The holder of the site's address."""
    file = File(_KEEPALIVED, render.keepalived(site))
    drop_in = render.unit("keepalived-restart.conf", site)
    files = (file, File(_UNITS / "keepalived.service.d/restart.conf", drop_in))
    return Service("keepalived", "reload", files)


def buildbot(site: Site) -> Service:
    """The master. :mod:`.deploy` installs it, and :mod:`.restart` starts it."""
    return Service(master.UNIT, "restart", (master_lines(site), _unit("buildbot@.service", site)))


def master_lines(site: Site) -> File:
    """What the end of ``master.cfg`` runs."""
    return File(master.LINES, render.master_lines(site))


def secrets(site: Site) -> dict[str, tuple[str, Path]]:
    """The owner and the place of each of the site's secrets on this machine."""
    places = {
        name: ("holdfast", node.SETTINGS.with_name(name)) for name in ("seed", "admin.credential")
    }
    if not site.settings.database:
        for name in ("passwords.yml", "patroni.credential"):
            places[name] = ("postgres", _PATRONI / name)
    if site.has_master:
        places["pgpass"] = ("buildbot", master.PGPASS)
        places["ci.credential"] = ("buildbot", master.DIRECTORY / "ci.credential")
    return places


def lacks_secret(name: str, site: Site) -> bool:
    """Whether a secret is yet to be installed. Refuses if the machine has another one."""
    _, path = secrets(site)[name]
    present = host.read(path)
    if present not in (site.secret(name), None):
        raise InTheWay(
            f"{path} differs from {site.secrets / name}",
            "if this is the right site, copy the file that is valid over the other one",
        )
    return present is None


def install_secret(name: str, text: str, site: Site) -> None:
    """Gives a secret to the user of its program alone."""
    owner, path = secrets(site)[name]
    host.write(path, text, owner)


def _own(trigger: str, service: str, site: Site) -> Service:
    files = tuple(_unit(f"holdfast-site-{name}", site) for name in (trigger, service))
    return Service(files[0].path.name, "restart", files)


def _unit(name: str, site: Site) -> File:
    return File(_UNITS / name, render.unit(name, site))


def _install(file: File) -> None:
    present = host.read(file.path)
    if present is not None and not present.startswith(render.HEAD):
        kept = host.STATE / "replaced" / file.path.name
        host.write(kept, present)
        host.say(f"  The previous {file.path} is now {kept}.")
    host.write(file.path, file.text, mode=0o644)
