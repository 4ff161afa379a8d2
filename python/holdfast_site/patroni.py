"""What the machines' Patronis say, and the settings that they keep in the cluster."""

from __future__ import annotations

import contextlib
import http.client
import json
import ssl
import time
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

from . import host
from .directory import Site
from .errors import Failure
from .settings import PATRONI_PORT

DIRECTORY = Path("/etc/patroni")
CONTROL = ("/opt/patroni/bin/patronictl", "-c", str(DIRECTORY))
LAG = "maximum_lag_on_failover"
LAG_BYTES = 10**15
"""``patroni.yml`` says why."""
_PATIENCE_S = 30


def status(address: str) -> dict[str, Any] | None:
    """What a machine's Patroni says of itself, or ``None`` without an answer."""
    return ask(address, "/patroni")


def live_status(address: str) -> dict[str, Any] | None:
    """The same, but also ``None`` if its main loop hangs. Another thread gives the answers."""
    return None if ask(address, "/liveness") is None else status(address)


def configuration(site: Site) -> dict[str, Any] | None:
    """The settings in the cluster, or ``None`` if no Patroni tells them."""
    answers = (ask(one, "/config") for one in site.settings.machines.values())
    return next(filter(None, answers), None)


def limits_lag(settings: dict[str, Any]) -> bool:
    """Whether the default limit applies, although only a replica with all commits can win."""
    is_strict = settings.get("synchronous_mode") and settings.get("synchronous_mode_strict")
    return bool(is_strict) and settings["synchronous_mode"] != "quorum" and LAG not in settings


def lift_lag_limit(site: Site) -> None:
    """Patroni reads ``patroni.yml`` for this only when a site is founded."""
    deadline, said = time.monotonic() + _PATIENCE_S, ""
    while (settings := configuration(site)) is None or limits_lag(settings):
        if time.monotonic() > deadline:
            if settings:
                raise Failure(f"Patroni has not taken {LAG}: {said}", "run the command again")
            host.warn("no Patroni tells its settings; holdfast-site check will say if any lacks")
            return
        if settings:
            # It fails if another machine's up does the same just now.
            edit = ("edit-config", "--force", "--set", f"{LAG}={LAG_BYTES}")
            said = host.attempt(*CONTROL, *edit, timeout_s=60).stderr.strip()
        time.sleep(2)


def ask(address: str, path: str) -> dict[str, Any] | None:
    """A successful answer of Patroni's API."""
    # No secret is sent, and a new machine asks before it has the certificate.
    anybody = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anybody.check_hostname, anybody.verify_mode = False, ssl.CERT_NONE
    with contextlib.suppress(OSError, http.client.HTTPException, ValueError):
        try:
            return _get(HTTPSConnection(address, PATRONI_PORT, timeout=5, context=anybody), path)
        except (ssl.SSLError, ConnectionResetError):
            # A machine that 0.13.0 has set up has no TLS before its next up.
            return _get(HTTPConnection(address, PATRONI_PORT, timeout=5), path)
    return None


def _get(wire: HTTPConnection, path: str) -> dict[str, Any] | None:
    with contextlib.closing(wire):
        wire.request("GET", path)
        answer = wire.getresponse()
        is_good = answer.status == http.HTTPStatus.OK
        return dict(json.loads(answer.read() or "{}")) if is_good else None
