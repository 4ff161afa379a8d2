"""Certificates and a credential for mock servers.

``certificates/`` has a CA and three server certificates with their keys, all P-256 and valid until
9999. ``node`` is valid, ``foreign`` is signed by another CA with the same name, and ``misnamed`` is
not for ``holdfast.internal``.
"""

from __future__ import annotations

import contextlib
import json
import os
import ssl
from pathlib import Path

CERTIFICATES = Path(__file__).with_name("certificates")
CA = (CERTIFICATES / "ca.pem").read_text()
TOKEN = "hfc1_" + "0123456789abcdef" * 2


def server_context(name: str = "node") -> ssl.SSLContext:
    """The server's TLS context, configured like a node's."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(CERTIFICATES / f"{name}.pem")
    context.set_alpn_protocols(["h2"])
    context.verify_mode = ssl.CERT_OPTIONAL
    context.num_tickets = 0
    return context


def credential_text(**members: object) -> str:
    """The content of a credential file, with these members replaced."""
    usual = {"schema": "holdfast.credential/v1", "name": "ci", "ca": CA, "token": TOKEN}
    return json.dumps({**usual, "endpoints": [], **members}, indent=2)


def secret_of(credential: Path) -> str:
    """The digits of the token in a file."""
    return json.loads(credential.read_text())["token"].removeprefix("hfc1_")


def files_with_secret(directory: Path, credential: Path) -> list[Path]:
    """All files below a directory that contain the token, except credential files."""
    secret = secret_of(credential).encode()
    found = []
    for parent, _, names in os.walk(directory):
        for path in (Path(parent, name) for name in names if not name.endswith(".credential")):
            # Running programs remove files.
            with contextlib.suppress(FileNotFoundError):
                if path.is_file() and not path.is_symlink() and secret in path.read_bytes():
                    found.append(path)
    return found
