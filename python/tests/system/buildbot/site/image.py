"""The disk that all simulated machines start from: Debian 12 after the page's first step.

It is kept in target/site. Each run replaces only the site's files and those of scripts/release.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import shutil
import subprocess
import sys

from tests.support.checkout import ROOT, binary

from . import page

DIRECTORY = ROOT / "target/site"
_REQUIREMENTS = ROOT / "python/requirements/buildbot.txt"
_BASE = ["systemd", "systemd-sysv", "dbus", "iproute2", "openssh-server"]
_PREPARE = """
printf '[global]\\nno-index = true\\nfind-links = /root/wheels\\n' >/etc/pip.conf
ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys
echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >/root/.ssh/known_hosts
echo 127.0.0.1 localhost >/etc/hosts
rm -f /etc/hostname /etc/resolv.conf /etc/systemd/system/timers.target.wants/*
systemctl mask console-getty
"""


@contextlib.contextmanager
def prepared():
    """Yields the image's directory. A second run waits, because an image in use must not change."""
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    debian, system, release = (DIRECTORY / name for name in ("debian", "system", "release"))
    install = dict(page.blocks("1. Install"))["each machine"]
    packages = ",".join(_BASE + re.search(r"install -y (.*) \./", install)[1].split())
    bootstrap = ["mmdebstrap", "--variant=apt", f"--include={packages}", "bookworm", debian]
    with (DIRECTORY / "lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _keep(debian, packages, lambda: _run(*bootstrap))
        _run("rm", "-rf", release)
        _run(ROOT / "scripts/release", release, binary())
        recipe = packages + _PREPARE + install + _REQUIREMENTS.read_text()
        _keep(system, recipe, lambda: _install(debian, system, release, install))
        _refresh(system, release)
        yield system


def _keep(directory, recipe, make):
    stamp = directory / "made-of"
    if not stamp.exists() or stamp.read_text() != recipe:
        print(f"making {directory.relative_to(ROOT)}, which takes minutes", file=sys.stderr)
        _run("rm", "-rf", "--one-file-system", directory)
        make()
        stamp.write_text(recipe)


def _install(debian, system, release, commands):
    _run("cp", "-a", debian, system)
    wheel = _copy_release(release, system)
    wanted = [*re.findall(r"pip install '(.*?)'", commands), wheel]
    # The machines have no network, so their pip takes these files. PyPI has no wheel of this ydiff.
    wheels, pinned = system / "root/wheels", f"--constraint={_REQUIREMENTS}"
    _run_base("pip", "wheel", pinned, "--wheel-dir", wheels, "ydiff")
    options = ["--python-version=3.11", "--only-binary=:all:", "--find-links", wheels]
    _run_base("pip", "download", pinned, *options, "--dest", wheels, *wanted)
    _run_inside(system, _PREPARE + commands)


def _refresh(system, release):
    shutil.copytree(ROOT / "docs/deploy/site", system / "root/site", dirs_exist_ok=True)
    shutil.copy(ROOT / "docs/deploy/haproxy.cfg", system / "root/site")
    _copy_release(release, system)
    _run_inside(system, "dpkg --install ./*.deb")
    again = "install --no-deps --force-reinstall ./*.whl"
    _run_inside(system, f"/opt/patroni/bin/pip {again}; /opt/buildbot/bin/pip {again}")


def _copy_release(release, system):
    """Replaces the Debian package and the pure wheel, and returns the wheel."""
    directory = system / "root/site"
    directory.mkdir(exist_ok=True)
    for pattern in ("*.deb", "*-any.whl"):
        for old in directory.glob(pattern):
            old.unlink()
        shutil.copy(next(release.glob(pattern)), directory)
    [wheel] = directory.glob("*.whl")
    return wheel


def _run_inside(system, commands):
    options = ["--quiet", "--register=no", "--private-network", "--pipe", "--chdir=/root/site"]
    if not os.path.isdir("/run/systemd/system"):
        options.append("--keep-unit")
    _run("systemd-nspawn", *options, "--directory", system, "bash", "-ec", commands)


def _run_base(module, *arguments):
    _run(ROOT / "target/python/base/bin/python", "-m", module, *arguments)


def _run(*command):
    done = subprocess.run(command, cwd=ROOT / "python", input="", capture_output=True, text=True)
    assert done.returncode == 0, f"{command}:\n{done.stdout[-3000:]}{done.stderr[-3000:]}"
