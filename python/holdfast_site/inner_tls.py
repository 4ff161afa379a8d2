"""TLS between the machines, for Patroni's API and from the proxies to the masters.

All machines have one self-signed certificate with its key, and trust only that one. The key follows
from the site's seed, and Ed25519 signs without randomness. So each machine makes the same file, and
a running site need not hand a new secret round.

Each master has TLS ports beside its plain ones. A proxy uses them for what it has received with
TLS. A proxy that runs without them goes on so until all masters answer there.
"""

from __future__ import annotations

import base64
import contextlib
import hmac
import socket
import ssl
import tempfile
from pathlib import Path

from . import host, master, patroni
from .directory import Site
from .settings import TLS_PORTS

NAME = "inner.pem"
FOR_PATRONI = patroni.DIRECTORY / NAME
FOR_PROXY = Path("/etc/haproxy") / NAME
FOR_MASTER = master.HOME / NAME
_KEY_PREFIX = bytes.fromhex("302e020100300506032b657004220420")
"""The 32 bytes of an Ed25519 key follow it in PKCS #8; see RFC 8410, section 7."""
_SIGNING = """\
[ca]
default_ca = site
[site]
database = index
serial = serial
new_certs_dir = .
default_md = default
policy = policy
x509_extensions = extensions
[policy]
commonName = supplied
[extensions]
subjectAltName = DNS:holdfast-site
subjectKeyIdentifier = none
authorityKeyIdentifier = none
"""
"""For ``openssl ca``, the only command of OpenSSL 3.0 that takes dates."""
_FOR_EVER = ("-startdate", "20000101000000Z", "-enddate", "99991231235959Z")


def has_files(site: Site) -> bool:
    """Whether ``make_files`` has nothing to do."""
    return all(path.exists() for path in _owners(site))


def make_files(site: Site) -> None:
    """Gives each program the certificate. The site's directory keeps it across a new seed."""
    kept = site.secrets / NAME
    text = _installed(site) or host.read(kept) or certificate(site.secret("seed"))
    if not kept.exists():
        host.write(kept, text)
    for path, owner in _owners(site).items():
        host.write(path, text, owner)


def remove_files(site: Site) -> None:
    """An unfinished attempt may have left the certificate of another site."""
    for path in _owners(site):
        path.unlink(missing_ok=True)


def digest(site: Site) -> str:
    """Identifies this machine's certificate. It is empty without one."""
    text = _installed(site)
    return host.digest_of(text) if text else ""


def certificate(seed: str) -> str:
    """The certificate of a site and its key, in PEM."""
    secret = hmac.digest(seed.strip().encode(), b"holdfast-site inner TLS", "sha256")
    encoded = base64.b64encode(_KEY_PREFIX + secret).decode()
    key = f"-----BEGIN PRIVATE KEY-----\n{encoded}\n-----END PRIVATE KEY-----\n"
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        files = {"key": key, "settings": _SIGNING, "index": "", "serial": "01\n"}
        for file, text in files.items():
            (scratch / file).write_text(text)
        new = ("-new", "-key", "key", "-subj", "/CN=holdfast-site", "-out", "request")
        host.run("openssl", "req", *new, cwd=scratch)
        sign = ("-selfsign", "-keyfile", "key", "-in", "request", "-config", "settings")
        return host.run("openssl", "ca", "-batch", "-notext", *sign, *_FOR_EVER, cwd=scratch) + key


def do_all_masters_offer(site: Site) -> bool:
    """Whether this machine's proxy could reach each master with TLS."""
    addresses = [site.settings.machines[name] for name in site.settings.masters]
    # A standby closes a worker's connection before the handshake.
    return all(
        _shakes_hands(one) and (not site.settings.workers_tls or host.reaches(one, TLS_PORTS["pb"]))
        for one in addresses
    )


def _shakes_hands(address: str) -> bool:
    with contextlib.suppress(OSError):
        context = ssl.create_default_context(cafile=FOR_PROXY)
        context.load_cert_chain(FOR_PROXY)
        with (
            socket.create_connection((address, TLS_PORTS["www"]), 5) as wire,
            context.wrap_socket(wire, server_hostname="holdfast-site"),
        ):
            return True
    return False


def _installed(site: Site) -> str | None:
    return next(filter(None, map(host.read, _owners(site))), None)


def _owners(site: Site) -> dict[Path, str]:
    owners = {} if site.settings.database else {FOR_PATRONI: "postgres"}
    return {**owners, FOR_PROXY: "root", FOR_MASTER: "buildbot"} if site.has_master else owners
