"""The running HAProxy of this machine."""

from __future__ import annotations

import contextlib
import csv
import re
import socket
import ssl
from pathlib import Path

from . import host, inner_tls, master, render
from .directory import Site
from .errors import Failure
from .settings import PROXY_PORT, TLS_PORTS, Settings

FILE = Path("/etc/haproxy/haproxy.cfg")
_CERTIFICATE_STAMP = host.STATE / "certificate.loaded"


def check(text: str) -> None:
    """Fails if HAProxy would not start with this file."""
    draft = host.STATE / FILE.name
    host.write(draft, text)
    host.run("haproxy", "-c", "-f", draft)
    draft.unlink()


def is_plain(site: Site) -> bool:
    """Whether this proxy's file keeps to the masters' plain ports, although the site has HTTPS."""
    if not (site.has_master and site.settings.certificate):
        return False
    present = host.read(FILE) or ""
    if present.startswith(render.HEAD):
        return str(inner_tls.FOR_PROXY) not in present
    return master.has_pasted_lines(site)


def has_certificate(text: str) -> bool:
    """Whether ``install_certificate`` has nothing to do."""
    is_loaded = host.read(_CERTIFICATE_STAMP) == host.digest_of(text)
    return is_loaded and host.read(render.CERTIFICATE) == text


def install_certificate(text: str) -> None:
    """Gives the running process a new certificate. A reload would leave an old process behind."""
    host.write(render.CERTIFICATE, text)
    if certificate_end() is not None:
        answer = _ask(f"set ssl cert {render.CERTIFICATE} <<\n{text}")
        answer += _ask(f"commit ssl cert {render.CERTIFICATE}")
        if "Success!" not in answer:
            raise Failure(f"HAProxy refuses the certificate: {answer.strip()}", "check its files")
    host.write(_CERTIFICATE_STAMP, host.digest_of(text))


def certificate_end() -> int | None:
    """When the certificate that the proxy serves expires, in Unix seconds."""
    found = re.search(r"^notAfter: (.*)", _ask(f"show ssl cert {render.CERTIFICATE}"), re.M)
    return ssl.cert_time_to_seconds(found[1]) if found else None


def reached_masters(backend: str) -> list[str]:
    """The machines whose master passes the check of one of this proxy's sections."""
    return _masters(backend, "UP")


def workers(port: int) -> list[int]:
    """For each worker that is connected here, the process that holds it."""
    return _holders(f"sport = :{port}")


def stranded_workers(settings: Settings) -> bool:
    """Whether a process from before a reload holds workers. It checks no master.

    It may have had other ports, or further ones, so all but the web's connections count.
    """
    web = (settings.web_port, settings.inner_ports["www"], TLS_PORTS["www"], PROXY_PORT)
    return _has_old_holder(" and ".join(f"sport != :{port} and dport != :{port}" for port in web))


def free_stranded_workers(settings: Settings) -> None:
    """Cuts an old process's workers off each master that the present process has cut off.

    That takes another master that is the only active one, so a blocked master keeps its workers.
    """
    replaced = _masters("workers", "DOWN")
    for name, address in settings.machines.items():
        ports = (settings.inner_ports["pb"], TLS_PORTS["pb"])
        condition = " or ".join(f"dst {address}:{port}" for port in ports)
        if name in replaced and _has_old_holder(condition):
            host.say(f"Cut the workers of an old proxy process off the master on {name}")
            host.run("ss", "-Kt", "state", "established", condition)
            if _has_old_holder(condition):
                what = "ss --kill has no effect here, so the workers stay with a replaced master"
                raise Failure(what, "run holdfast-site up --cut-builds")


def _masters(backend: str, status: str) -> list[str]:
    rows = csv.DictReader(_ask(f"show stat {backend} 4 -1").splitlines())
    return [row["svname"] for row in rows if (row.get("status") or "").startswith(status)]


def _has_old_holder(condition: str) -> bool:
    holders = _holders(condition)
    current = re.findall(r"^Pid: (\d+)", _ask("show info"), re.M)
    return any(str(pid) not in current for pid in holders)


def _holders(condition: str) -> list[int]:
    sockets = host.run("ss", "-Htnp", "state", "established", condition)
    return [int(pid) for pid in re.findall(r'\(\("haproxy",pid=(\d+)', sockets)]


def _ask(command: str) -> str:
    """The proxy's answer; empty if it does not run with our file."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as wire:
        wire.settimeout(5)
        wire.connect(render.PROXY_SOCKET)
        wire.sendall(f"{command}\n".encode())
        return wire.makefile(errors="replace").read()
    return ""
