"""The site's directory, which the administrator copies to each machine, and its secrets."""

from __future__ import annotations

import re
import secrets
import shutil
import ssl
from dataclasses import dataclass
from pathlib import Path

from . import host, settings
from .errors import InTheWay, Mistake
from .settings import Settings

SHIPPED = Path(__file__).parents[2] / "docs/deploy"
"""The manual's files. The Debian package keeps the layout of the repository."""


@dataclass(frozen=True)
class Site:
    """A site, as one of its machines sees it."""

    path: Path
    settings: Settings
    name: str
    """This machine's name in the settings."""
    interface: str

    @property
    def secrets(self) -> Path:
        """The directory of the seed, the credentials and the passwords."""
        return self.path / "secrets"

    @property
    def is_founded(self) -> bool:
        """Founding and restoring write this file last."""
        return (self.secrets / "ci.credential").exists()

    @property
    def has_master(self) -> bool:
        """Whether this machine runs a master and a proxy."""
        return self.name in self.settings.masters

    def secret(self, name: str) -> str:
        """The text of a file in ``secrets``."""
        text = host.read(self.secrets / name)
        if text is None:
            advice = "copy it from another machine; for a new site, run holdfast-site secrets"
            raise Mistake(f"{self.secrets / name} does not exist", advice)
        return text

    def certificate(self) -> str:
        """The certificate, its chain and its key in one text, as HAProxy wants them."""
        paths = [self.path / one for one in (self.settings.certificate, self.settings.key) if one]
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(paths[0], paths[-1], "")
        except OSError as error:
            what = f"cannot use {' and '.join(map(str, paths))}: {error.strerror}"
            raise Mistake(what, "give a certificate and its key in PEM, unencrypted") from None
        text = "\n".join(one.read_text(errors="replace") for one in dict.fromkeys(paths))
        # An empty line would end a command to the running proxy.
        blocks = re.findall(r"-----BEGIN .*?-----END [^\n]*-----", text, re.S)
        return "".join(f"{line}\n" for one in blocks for line in one.splitlines() if line)


def read_settings(path: Path) -> Settings:
    """Reads ``site.conf`` in a directory."""
    file = path / "site.conf"
    text = host.read(file)
    if text is None:
        example = (SHIPPED / "site/site.conf").resolve()
        raise Mistake(f"{file} does not exist", f"copy {example} and edit it, or use --directory")
    return settings.parse(text, str(file))


def load(path: Path) -> Site:
    """Reads the settings, and finds this machine in them by its address."""
    found, interfaces = read_settings(path), host.interfaces()
    for name, address in found.machines.items():
        if address in interfaces:
            return Site(path, found, name, interfaces[address])
    raise Mistake(
        f"{path / 'site.conf'} lists none of this machine's addresses: {', '.join(interfaces)}",
        "correct [machines] there, and run the command again",
    )


def make_secrets(path: Path) -> None:
    """Makes the seed and the passwords. They appear together, or not at all."""
    found, target, aside = read_settings(path), path / "secrets", path / "secrets.new"
    if host.has_entries(target):
        raise InTheWay(f"{target} exists already", "keep it: new secrets would lock the site out")
    shutil.rmtree(aside, ignore_errors=True)
    aside.mkdir(mode=0o700)
    host.run("holdfast", "trust", "new", aside, "--endpoints", ",".join(found.endpoints))
    if not found.database:
        host.write(aside / "passwords.yml", _passwords())
        host.write(aside / "pgpass", f"*:*:buildbot:buildbot:{secrets.token_hex(16)}\n")
    aside.rename(target)
    host.say(f"Wrote {target}.")
    if found.database:
        host.say(f"Write the line *:*:*:*:PASSWORD for your database into {target}/pgpass.")
    host.say(f"Next: copy the master's directory to {path}/master, and run holdfast-site found.")


def protect_secrets(site: Site) -> None:
    """A copy may have lost its modes, and libpq ignores a password that others can read."""
    host.run("chmod", "-R", "go=", site.secrets)


def _passwords() -> str:
    def login(user: str) -> str:
        return f"{{username: {user}, password: '{secrets.token_hex(16)}'}}"

    return (
        f"restapi:\n  authentication: {login('patroni')}\n"
        f"postgresql:\n  authentication:\n    superuser: {login('postgres')}\n"
        f"    replication: {login('replicator')}\n"
    )
