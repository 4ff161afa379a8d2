"""The settings of a site, from ``site.conf``. All machines have the same file."""

from __future__ import annotations

import configparser
import difflib
import ipaddress
import re
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath
from typing import TypeVar

from .errors import Mistake

NODE_PORT, REPORT_PORT, PATRONI_PORT, PROXY_PORT = 7480, 8007, 8008, 8009
INNER_PORTS = {"pb": 9990, "www": 8011}
TLS_PORTS = {"pb": 7482, "www": 7483}
"""Where each master also listens for the proxies, with TLS."""
_PROTOCOLS = [*INNER_PORTS, "msgpack_experimental_v7"]
_FIXED_PORTS = [5432, NODE_PORT, 7481, REPORT_PORT, PATRONI_PORT, PROXY_PORT, 9988]
_DEFAULTS = {
    "router_id": "89",
    "workers_port": "9989",
    "web_port": "8010",
    "certificate": "",
    "key": "",
    "workers_tls": "no",
    "has_firewall": "no",
    "database": "",
    "masters": "",
    "backups": "/var/backups/holdfast-site",
    "backups_kept": "7",
    "workers_min": "1",
    "idle_minutes_max": "10",
}
_LABEL = r"[a-z0-9]([a-z0-9-]*[a-z0-9])?"
# No quotes or spaces, because the URL goes into Python source; no password, because that is public.
_URL = r"postgresql://[\w.-]+@[\w.:-]*/[\w-]+(\?(?!.*password=)[\w=&,./:%-]+)?"
_T = TypeVar("_T")


@dataclass(frozen=True)
class Settings:
    """``docs/deploy/site/site.conf`` explains each field."""

    machines: dict[str, str]
    """Addresses by name."""
    masters: list[str]
    address: ipaddress.IPv4Interface | None
    router_id: int
    workers_port: int
    web_port: int
    named_inner_ports: dict[str, int]
    certificate: str
    key: str
    workers_tls: bool
    has_firewall: bool
    database: str
    """The URL of a database that the site has; empty if Patroni runs one on the machines."""
    backups: str
    backups_kept: int
    workers_min: int
    idle_minutes_max: int
    warnings: list[str] = field(default_factory=list, repr=False, compare=False)
    """Not in the ``repr``, whose digest machines of different releases compare."""

    @property
    def inner_ports(self) -> dict[str, int]:
        """Where each master listens for the proxies, by protocol."""
        return {**INNER_PORTS, **self.named_inner_ports}

    @property
    def endpoints(self) -> list[str]:
        """The names of the nodes."""
        return [f"{name}:{NODE_PORT}" for name in self.machines]

    @property
    def database_url(self) -> str:
        """The URL of Buildbot's database for libpq, without a password."""
        own = f"buildbot@/buildbot?host={','.join(self.machines)}&target_session_attrs=read-write"
        return self.database or f"postgresql://{own}"


def parse(text: str, file: str) -> Settings:
    """Reads and checks the settings. ``file`` names them in errors."""
    parser = configparser.ConfigParser(interpolation=None, inline_comment_prefixes=("#", ";"))
    try:
        # configparser would add an indented line to the value above it.
        parser.read_file(map(str.strip, text.splitlines()), file)
        return _with_appended({name: dict(parser[name]) for name in parser.sections()})
    except (configparser.Error, ValueError) as error:
        raise Mistake(f"{file}: {error}", "correct the file, and run the command again") from None


def _with_appended(sections: dict[str, dict[str, str]]) -> Settings:
    """A line that is appended to the shipped file lands in ``[inner_ports]``.

    Files that were saved under 0.5.0 have such lines, and an error would end their daily backups.
    """
    inner, site = sections.get("inner_ports", {}), sections.get("site", {})
    known = ["address", *_DEFAULTS]
    appended = {key: inner.pop(key) for key in known if key in inner}
    warnings = [
        f"{key} in [inner_ports] is not a protocol of Buildbot{_near(key, known + _PROTOCOLS)}"
        for key in inner
        if key not in _PROTOCOLS
    ]
    site = {**{key: text for key, text in appended.items() if not text.isdecimal()}, **site}
    for key, text in appended.items():
        try:
            if site.get(key, text) != text:
                raise ValueError("[site] sets it too")
            _settings({**sections, "site": {**site, key: text}})
        except ValueError as error:
            warnings.append(f"{key} in [inner_ports] is ignored: {error}")
        else:
            site[key] = text
            warnings.append(f"{key} counts, but belongs in [site], above [inner_ports]")
    return replace(_settings({**sections, "site": site}), warnings=warnings)


def _settings(sections: dict[str, dict[str, str]]) -> Settings:
    _refuse_unknown("section", sections, ["machines", "site", "inner_ports"])
    given = sections.get("site", {})
    _refuse_unknown("setting", given, ["address", *_DEFAULTS])
    if "address" not in given:
        raise ValueError("[site] needs address, such as 10.0.0.10/24, or none in a cloud")
    site = {**_DEFAULTS, **given}

    def read(key: str, convert: Callable[[str], _T]) -> _T:
        return _read(key, site[key], convert)

    machines = _machines(sections.get("machines", {}))
    inner = sections.get("inner_ports", {})
    settings = Settings(
        machines=machines,
        masters=list(dict.fromkeys(site["masters"].lower().replace(",", " ").split() or machines)),
        address=read("address", _address),
        router_id=read("router_id", _number(1, 255)),
        workers_port=read("workers_port", _port),
        web_port=read("web_port", _port),
        named_inner_ports={name: _read(name, port, _port) for name, port in inner.items()},
        certificate=site["certificate"],
        key=site["key"],
        workers_tls=read("workers_tls", _boolean),
        has_firewall=read("has_firewall", _boolean),
        database=site["database"],
        backups=site["backups"],
        backups_kept=read("backups_kept", _number(1, 9999)),
        workers_min=read("workers_min", _number(0, 9999)),
        idle_minutes_max=read("idle_minutes_max", _number(0, 9999)),
    )
    _check_together(settings)
    return settings


def _machines(given: dict[str, str]) -> dict[str, str]:
    if len(given) < 3:
        raise ValueError(f"[machines] lists {len(given)}; a site needs at least 3")
    for name, address in given.items():
        if not re.fullmatch(rf"{_LABEL}(\.{_LABEL})*", name) or re.fullmatch(r"[\d.]+", name):
            raise ValueError(f"{name!r} is not a host name")
        _read(name, address, ipaddress.IPv4Address)
    return given


def _check_together(settings: Settings) -> None:
    _refuse_unknown("machine", settings.masters, settings.machines)
    if len(settings.masters) < 2:
        raise ValueError("masters must name at least 2 machines")
    addresses = list(settings.machines.values())
    if settings.address:
        addresses.append(str(settings.address.ip))
    _refuse_twice("address", addresses)
    outer, inner = [settings.workers_port, settings.web_port], settings.inner_ports.values()
    _refuse_twice("port", [*_FIXED_PORTS, *TLS_PORTS.values(), *outer, *inner])
    if (settings.key or settings.workers_tls) and not settings.certificate:
        raise ValueError("key and workers_tls need a certificate")
    if settings.database and not re.fullmatch(_URL, settings.database):
        raise ValueError(
            "database must look like postgresql://USER@HOST/NAME; "
            "its password belongs in secrets/pgpass"
        )
    if not PurePosixPath(settings.backups).is_absolute():
        raise ValueError("backups must be an absolute path")


def _refuse_unknown(kind: str, names: Iterable[str], known: Collection[str]) -> None:
    for name in names:
        if name not in known:
            raise ValueError(f"unknown {kind} {name!r}{_near(name, known)}")


def _near(name: str, known: Collection[str]) -> str:
    return "".join(f"; did you mean {one}?" for one in difflib.get_close_matches(name, known, 1))


def _refuse_twice(kind: str, values: list[_T]) -> None:
    for value in values:
        if values.count(value) > 1:
            raise ValueError(f"the {kind} {value} is used twice")


def _read(key: str, text: str, convert: Callable[[str], _T]) -> _T:
    try:
        return convert(text)
    except ValueError as error:
        raise ValueError(f"{key} = {text}: {error}") from None


def _number(lowest: int, highest: int) -> Callable[[str], int]:
    def convert(text: str) -> int:
        if not (text.isdecimal() and lowest <= int(text) <= highest):
            raise ValueError(f"expected a number from {lowest} to {highest}")
        return int(text)

    return convert


_port = _number(1, 65535)


def _boolean(text: str) -> bool:
    if text.lower() not in configparser.ConfigParser.BOOLEAN_STATES:
        raise ValueError("expected yes or no")
    return configparser.ConfigParser.BOOLEAN_STATES[text.lower()]


def _address(text: str) -> ipaddress.IPv4Interface | None:
    if text == "none":
        return None
    if "/" not in text:
        raise ValueError("expected an address with its prefix, such as 10.0.0.10/24, or none")
    return ipaddress.IPv4Interface(text)
