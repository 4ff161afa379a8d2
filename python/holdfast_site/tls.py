"""TLS for the PostgreSQL that the machines run.

Each server has a self-signed certificate, and takes only TLS. Clients recognise a server by channel
binding: their login proves that the other end of this TLS session knows the password.
"""

from __future__ import annotations

from pathlib import Path

from . import host, patroni
from .errors import InTheWay

CERTIFICATE = patroni.DIRECTORY / "server.pem"
SERVICE = "holdfast-site"
SERVICE_FILE = Path("/etc/holdfast/pg_service.conf")
REQUIRING = f"[{SERVICE}]\nsslmode=require\nchannel_binding=require\n"
_NEW_CERTIFICATE = (
    *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"),
    *("-days", "36500", "-subj", "/CN=postgresql", "-keyout", "-"),
)


def has_files() -> bool:
    """Whether ``make_files`` has nothing to do."""
    return CERTIFICATE.exists() and is_required()


def is_required() -> bool:
    """Whether this machine's clients refuse a server without TLS."""
    return host.read(SERVICE_FILE) == REQUIRING


def variables() -> dict[str, str]:
    """Lets a program of PostgreSQL connect as the master does."""
    return {"PGSERVICEFILE": str(SERVICE_FILE), "PGSERVICE": SERVICE} if has_files() else {}


def refuse_plain_site() -> None:
    """This machine would lock the others out, and be locked out by them."""
    settings = host.read(patroni.DIRECTORY / "patroni.yml")
    is_plain = settings is not None and "hostssl" not in settings
    if is_plain or "sslmode=prefer" in (host.read(SERVICE_FILE) or ""):
        raise InTheWay(
            "this site's database does not require TLS yet, as in Holdfast 0.12.0",
            "install 0.13.0 and run its holdfast-site up on each machine; then upgrade again",
        )


def make_files() -> None:
    """Writes what Patroni and the master need before they load their files."""
    if not CERTIFICATE.exists():
        host.write(CERTIFICATE, host.run(*_NEW_CERTIFICATE), "postgres")
    host.write(SERVICE_FILE, REQUIRING, mode=0o644)
