"""The Python environments of Patroni and Buildbot, and the Debian packages that a machine needs."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

from . import host
from .directory import Site
from .errors import Mistake

_PYTHON = "python{}.{}".format(*sys.version_info)
_OPT = Path("/opt")
_STAMP = "holdfast-site.installed"
_POSTGRESQL = Path("/usr/lib/postgresql")


@dataclass(frozen=True)
class Environment:
    """A virtual environment in ``/opt``, with Holdfast's wheel."""

    name: str
    wheel: Path
    requirements: str

    @property
    def is_current(self) -> bool:
        """Whether it has this wheel and these requirements."""
        return host.read(self._stamp) == self._digest

    def try_out(self) -> None:
        """Fails if pip cannot get the packages. Changes nothing."""
        if self._exists:
            self._pip("--dry-run")

    def install(self, variables: Mapping[str, str] | None = None) -> None:
        """Makes or upgrades it. Packages that meet the requirements stay as they are."""
        self._stamp.unlink(missing_ok=True)
        path = self._stamp.parent
        if not self._exists:
            host.run(sys.executable, "-m", "venv", "--clear", path)
        self._pip(variables=variables)
        # pip keeps an installed wheel of the same version.
        host.run(*self._installing, "--force-reinstall", "--no-deps")
        if self.name == "patroni":
            host.run(path / "bin/python", "-m", "holdfast.patroni", "install")
        host.run("sync", "--file-system", path)
        host.write(self._stamp, self._digest)

    def _pip(self, *options: str, variables: Mapping[str, str] | None = None) -> None:
        command = (*self._installing, *options, "-r", "/dev/stdin")
        host.run(*command, given=self.requirements, variables=variables, cwd=self.wheel.parent)

    @property
    def _installing(self) -> tuple[str | Path, ...]:
        return (
            self._stamp.parent / "bin/pip",
            "install",
            "--disable-pip-version-check",
            self.wheel,
        )

    @property
    def _exists(self) -> bool:
        return all((self._stamp.parent / one).exists() for one in (f"lib/{_PYTHON}", "bin/pip"))

    @property
    def _stamp(self) -> Path:
        return _OPT / self.name / _STAMP

    @property
    def _digest(self) -> str:
        return host.digest_of(_PYTHON, host.digest(self.wheel), self.requirements)


def environments(site: Site) -> list[Environment]:
    """The environments that this machine needs."""
    needed = []
    if not site.settings.database:
        # An installed Patroni 4 stays, because its process runs on and imports modules late.
        patroni = "patroni[psycopg2-binary]>=4,<6\n"
        needed.append(Environment("patroni", _wheel(site), patroni))
    if site.has_master:
        needed.append(buildbot(site))
    return needed


def buildbot(site: Site) -> Environment:
    """The master's environment."""
    own = host.read(site.path / "requirements.txt") or ""
    return Environment("buildbot", _wheel(site), f"buildbot[bundle]==4.3.*\npsycopg2-binary\n{own}")


def installed(name: str) -> list[str]:
    """Identifies the packages that an environment has, also those installed by hand."""
    packages = (_OPT / name).glob("lib/*/site-packages/*.dist-info")
    return [host.read(_OPT / name / _STAMP) or "", *sorted(one.name for one in packages)]


def require_packages(site: Site) -> None:
    """Names all missing Debian packages at once."""
    has_proxy, has_address = site.has_master, site.has_master and site.settings.address
    has_server = any(_POSTGRESQL.glob("*/bin/initdb"))
    lacks = {
        "curl": has_address and not shutil.which("curl"),
        "haproxy": has_proxy and not shutil.which("haproxy"),
        "keepalived": has_address and not shutil.which("keepalived"),
        "postgresql": not site.settings.database and not has_server,
        "postgresql-client": site.settings.database and has_proxy and not shutil.which("psql"),
        "procps": not shutil.which("kill"),
        "python3-venv": environments(site) and not find_spec("ensurepip"),
    }
    if missing := " ".join(name for name, is_missing in lacks.items() if is_missing):
        raise Mistake(f"packages are missing: {missing}", f"run apt-get install {missing}")


def _wheel(site: Site) -> Path:
    wheels = list(site.path.glob("holdfast_cluster-*-any.whl"))
    if len(wheels) != 1:
        what = f"{site.path} has {len(wheels)} files holdfast_cluster-*-any.whl"
        raise Mistake(what, "put the release's wheel there, and no other")
    return wheels[0]
