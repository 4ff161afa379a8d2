"""The disk that all simulated machines start from: Debian with the packages that a site needs.

It is kept in target/site. Each run replaces only the release files in /root/release, and the
shipped files in /root/deploy. The Python environments exist already, which saves minutes.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.checkout import RELEASES, ROOT, binary

DIRECTORY = ROOT / "target/site"
_PYTHON = {"bookworm": "3.11", "trixie": "3.13"}
_REQUIREMENTS = ROOT / "python/requirements/buildbot.txt"
_PACKAGES = (
    "systemd,systemd-sysv,dbus,iproute2,openssh-server,prometheus-node-exporter,"
    "curl,haproxy,keepalived,postgresql,procps,python3-venv,rsync,sqlite3"
)
_PROGRAMS = ["patroni[psycopg2-binary]==5.*", "buildbot[bundle]==4.3.*"]
_PREVIOUS_PATRONI = "patroni==4.1.6"
"""The previous release installs it, and an upgraded site keeps it."""
_PREPARE = f"""
printf '[global]\\nno-index = true\\nfind-links = /root/wheels\\n' >/etc/pip.conf
ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys
echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >/root/.ssh/known_hosts
echo 127.0.0.1 localhost >/etc/hosts
rm -f /etc/hostname /etc/resolv.conf /etc/systemd/system/timers.target.wants/*
systemctl mask console-getty
systemctl disable prometheus-node-exporter
mkdir /root/site
python3 -m venv /opt/patroni
/opt/patroni/bin/pip install '{_PROGRAMS[0]}' /root/release/*.whl
python3 -m venv /opt/buildbot
/opt/buildbot/bin/pip install '{_PROGRAMS[1]}' psycopg2-binary /root/release/*.whl
"""


@contextlib.contextmanager
def prepared(suite, version=None):
    """Yields the image's directory. A second run waits, because an image in use must not change.

    The release files of a released ``version`` are in /root/VERSION.
    """
    directory = DIRECTORY / suite
    directory.mkdir(parents=True, exist_ok=True)
    debian, system, release = (directory / name for name in ("debian", "system", "release"))
    bootstrap = ["mmdebstrap", "--variant=apt", f"--include={_PACKAGES}", suite, debian]
    with (directory / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _keep(debian, _PACKAGES, lambda: _run(*bootstrap))
        _run("rm", "-rf", release)
        _package(ROOT, binary(), release)
        recipe = _PACKAGES + _PREVIOUS_PATRONI + _PREPARE + _REQUIREMENTS.read_text()
        _keep(system, recipe, lambda: _install(debian, system, release, _PYTHON[suite]))
        _replace(system / "root/release", release)
        _replace(system / "root/deploy", ROOT / "docs/deploy")
        if version:
            older = system / "root" / version
            _keep(older, version, lambda: _package_version(version, older))
        yield system


def _package(source, program, directory):
    _run(source / "scripts/dev/package-deb", program, directory)
    wheel = ("build", "--target=wheel", "--directory", directory)
    _run_base("hatchling", *wheel, cwd=source / "python")


def _package_version(version, directory):
    program = ROOT / "target/releases" / version / "holdfast"
    assert program.exists(), f"{program} is missing; run scripts/dev/old-binaries --build"
    with tempfile.TemporaryDirectory() as source:
        _run("git", "-C", ROOT, "archive", "--output", f"{source}/source.tar", RELEASES[version])
        _run("tar", "-xf", "source.tar", cwd=source)
        _package(Path(source), program, directory)


def _keep(directory, recipe, make):
    stamp = directory / "made-of"
    if not stamp.exists() or stamp.read_text() != recipe:
        print(f"making {directory.relative_to(ROOT)}, which takes minutes", file=sys.stderr)
        _run("rm", "-rf", "--one-file-system", directory)
        make()
        stamp.write_text(recipe)


def _install(debian, system, release, python):
    _run("cp", "-a", debian, system)
    _replace(system / "root/release", release)
    # The machines have no network, so their pip takes these files. PyPI has no wheel of this ydiff.
    wheels, pinned = system / "root/wheels", f"--constraint={_REQUIREMENTS}"
    _run_base("pip", "wheel", pinned, "--wheel-dir", wheels, "ydiff")
    options = [f"--python-version={python}", "--only-binary=:all:", "--find-links", wheels]
    wanted = [*_PROGRAMS, *release.glob("*.whl")]
    _run_base("pip", "download", pinned, *options, "--dest", wheels, *wanted)
    _run_base("pip", "download", "--no-deps", "--dest", wheels, _PREVIOUS_PATRONI)
    options = ["--quiet", "--register=no", "--private-network", "--pipe"]
    if not os.path.isdir("/run/systemd/system"):
        options.append("--keep-unit")
    _run("systemd-nspawn", *options, "--directory", system, "bash", "-ec", _PREPARE)


def _replace(directory, source):
    _run("rm", "-rf", directory)
    shutil.copytree(source, directory)


def _run_base(module, *arguments, **options):
    _run(ROOT / "target/python/base/bin/python", "-m", module, *arguments, **options)


def _run(*command, cwd=ROOT / "python"):
    done = subprocess.run(command, cwd=cwd, input="", capture_output=True, text=True)
    assert done.returncode == 0, f"{command}:\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
