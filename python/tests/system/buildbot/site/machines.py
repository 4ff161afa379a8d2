"""Simulated machines: containers with their own systemd and disk, on a switch without an uplink.

A power cut ends a machine's processes and connections without a packet. Unlike a real one, it
keeps what they had written without a sync.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

from tests.support.scale import HANG

PATIENCE = 5 * HANG
"""The limit of each wait, in seconds."""
_CLONE_NEWNET = 0x40000000
_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
_BOOT = """
for group in $CGROUPS; do mkdir -p "$group" && echo $$ >"$group/cgroup.procs"; done
ip link add eth0 address "$MAC" type veth peer name "$NAME" netns "$SWITCH"
nsenter --target "$SWITCH" --net ip link set "$NAME" master switch up
ip address add "$ADDRESS/24" dev eth0
ip link set eth0 up
mkdir -p disk work root
mount -t overlay -o "lowerdir=$IMAGE,upperdir=disk,workdir=work" overlay root
mount -t tmpfs tmpfs /run
exec systemd-nspawn --quiet --register=no --keep-unit --link-journal=no --resolv-conf=off \\
  --console=passive --capability=CAP_NET_ADMIN --machine "$NAME" --directory root --boot
"""


@contextlib.contextmanager
def switch():
    """Moves the main thread, and all that it starts, into a new network with 10.0.0.254/24."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as home:
        assert libc.unshare(_CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            _ip("link add switch address 02:00:00:00:00:fe up type bridge mcast_snooping 0")
            _ip("address add 10.0.0.254/24 dev switch")
            _ip("link set lo up")
            yield
        finally:
            assert libc.setns(home.fileno(), _CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())


def wait(condition, what):
    """Returns the first true result. Polls slowly, because most conditions start a program."""
    deadline = time.monotonic() + PATIENCE
    while not (found := condition()):
        assert time.monotonic() < deadline, f"not within {PATIENCE:.0f} s: {what}"
        time.sleep(0.5)
    return found


class Machine:
    """One machine. Its disk outlasts power cuts."""

    def __init__(self, name, number, image, directory):
        self.name, self.image = name, image
        self.is_reachable = False
        self._directory = directory / name
        self._directory.mkdir()
        self._cgroups = [parent / f"holdfast-{os.getpid()}-{name}" for parent in _own_cgroups()]
        self._container = None
        self._environment = {
            "PATH": _PATH,
            "NAME": name,
            "IMAGE": str(image),
            "SWITCH": str(os.getpid()),
            "CGROUPS": " ".join(map(str, self._cgroups)),
        }
        self.move_to(number)

    def __repr__(self):
        return self.name

    def move_to(self, number):
        """Sets the address for the next ``power_on``."""
        self.address = f"10.0.0.{number}"
        self._environment.update(ADDRESS=self.address, MAC=f"02:00:00:00:00:{number:02x}")

    def power_on(self):
        command = ["setpriv", "--pdeathsig=KILL", "unshare", "--mount", "--net", "sh", "-ec", _BOOT]
        self._container = subprocess.Popen(
            command,
            cwd=self._directory,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )
        wait(lambda: self._container.poll() is not None or self._init(), f"{self} boots")
        assert self._container.poll() is None, f"{self} cannot boot"
        self.is_reachable = True

    def wait_until_booted(self):
        state = "systemctl is-system-running || true"
        wait(lambda: self.run(state).strip() in ("running", "degraded"), f"{self} has booted")

    def power_off(self):
        if self._container is None:
            return
        if self._container.poll() is None and (init := self._init()):
            _ip(f"link delete {self.name}")
            os.kill(init, signal.SIGKILL)
        self._container.kill()
        self._container.wait()
        self._container, self.is_reachable = None, False
        for group in self._cgroups:
            for directory, _, _ in os.walk(group, topdown=False):
                wait(lambda one=directory: _remove_if_empty(one), f"{directory} is empty")

    def reboot(self):
        """Shuts down in order. A container does not come back by itself."""
        self.run("systemctl --no-block poweroff")
        wait(lambda: self._container.poll() is not None, f"{self} has shut down")
        self.power_off()
        # Closed connections can keep the old network, and so its link, for minutes.
        link = ["ip", "link", "delete", self.name]
        wait(
            lambda: subprocess.run(link, env={"PATH": _PATH}, capture_output=True).returncode, link
        )
        self.power_on()
        self.wait_until_booted()

    def destroy(self):
        """Loses the disk. The next ``power_on`` starts a new machine in this place."""
        self.power_off()
        shutil.rmtree(self._directory)
        self._directory.mkdir()

    def cut_off(self):
        """Drops its packets at the switch. Its own link stays up."""
        _ip(f"link set {self.name} nomaster")
        self.is_reachable = False

    def reconnect(self):
        _ip(f"link set {self.name} master switch")
        self.is_reachable = True

    def run(self, commands, given=""):
        """Runs shell commands as root in /root/site, and returns their output. They must pass."""
        done = self.attempt(commands, given)
        output = done.stdout[-3000:] + done.stderr[-3000:]
        assert done.returncode == 0, f"on {self}:\n{commands}\n{output}"
        return done.stdout

    def attempt(self, commands, given=""):
        shell = ["bash", "-ec", f"cd /root/site\n{commands}"]
        return subprocess.run(
            ["nsenter", "--target", str(self._init()), "--all", *shell],
            env={"PATH": _PATH, "HOME": "/root", "LANG": "C.UTF-8"},
            input=given,
            capture_output=True,
            text=True,
            timeout=3 * PATIENCE,
        )

    def read(self, path):
        """What the machine has written to a file, also while it is off."""
        file = self._directory / "disk" / path.lstrip("/")
        return file.read_text() if file.exists() else ""

    def _init(self):
        found = ["pgrep", "--exact", "--parent", str(self._container.pid), "systemd"]
        return int(subprocess.run(found, capture_output=True).stdout or 0)


def _own_cgroups():
    """This process's groups in the hierarchies that systemd uses. Each machine needs a subgroup."""
    root = Path("/sys/fs/cgroup")
    unified = root / "unified" if (root / "unified").exists() else root
    mounts = {"": unified, "name=systemd": root / "systemd"}
    lines = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    groups = [mounts[kind] / path.lstrip("/") for _, kind, path in lines if kind in mounts]
    return [group for group in groups if (group / "cgroup.procs").exists()]


def _remove_if_empty(group):
    with contextlib.suppress(OSError):
        os.rmdir(group)
    return not os.path.exists(group)


def _ip(arguments):
    subprocess.run(["ip", *arguments.split()], env={"PATH": _PATH}, check=True)
