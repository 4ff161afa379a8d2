"""Runs the embedded node: one secured node on free ports of the loopback address.

The node holds only leases, messages and what ``HoldfastLock`` has granted, and the site builds
without it. So it starts empty with each supervisor, which keeps a copy of the directory away from
the original's node. It also starts empty if it has not worked with its data.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import sys
import sysconfig
from pathlib import Path
from typing import TYPE_CHECKING, Any

from holdfast.buildbot.supervisor import directory, processes
from holdfast.buildbot.supervisor.directory import NODE, NODE_LOG, note

if TYPE_CHECKING:
    import subprocess

UNHEARD_S = 15.0
"""The node is killed if it has granted no master a lease for this long, in seconds."""
FREE_BYTES_MIN = 256 << 20
"""Below this, a node refuses writes. It is then stopped, and its space goes to the site."""
START_BYTES_MIN = 2 * FREE_BYTES_MIN
_OPTIONS = [
    *("--secure", "--quota-bytes", str(64 << 20)),
    *("--snapshot-every-entries", "2000", "--log-keep-entries", "100"),
]


class Node:
    """The node, whether it runs or not."""

    def __init__(self, lock: int) -> None:
        self._lock = lock
        self._has_formed = False
        self._process: subprocess.Popen[bytes] | None = None
        self._backoff = processes.Backoff()
        self._is_wanted = False
        self._served_s = 0.0
        self._unheard_s = 0.0
        self.trouble: str | None = None
        """Why the node does not work; None once it works again."""
        self._forget()

    @property
    def pid(self) -> int | None:
        """The node's process id, if the node runs."""
        return None if self._process is None else self._process.pid

    def step(self, is_wanted: bool, is_serving: bool | None, seconds: float, python: str) -> None:
        """Starts or kills the node. ``is_serving`` is None if no master asks it for a lease.

        ``python`` is the masters' interpreter. Its environment provides the node's program if the
        supervisor's environment was deleted.
        """
        self._is_wanted = is_wanted
        if self._process is None:
            # The folder is missing for a moment after a deploy has deleted it.
            if is_wanted and self._backoff.is_due and directory.CONTROL.exists():
                self._start(python)
        elif not is_wanted:
            self._kill(None)
        elif self._has_lost_files():
            self._kill("its files were deleted")
        elif _free_bytes() < FREE_BYTES_MIN:
            self._served_s = 0.0
            self._kill("the disk is nearly full")
        elif is_serving:
            self._served_s, self._unheard_s = self._served_s + seconds, 0.0
            self.trouble = None
        elif is_serving is not None:
            self._unheard_s += seconds
            if self._unheard_s > UNHEARD_S:
                self._kill(f"it has not answered for {UNHEARD_S:g} s")

    def ended(self, code: int) -> None:
        """Records the end of the node's process."""
        assert self._process is not None, "only a started node ends"
        self._process.returncode, self._process = code, None
        if self._is_wanted and self.trouble is None:
            self._complain(f"it {processes.describe_end(code)}; see {NODE_LOG}")
        # A lease outlives a node for a while, so a short time proves nothing.
        is_sound = self._served_s >= processes.SOUND_S
        is_deleted = self._has_lost_files()
        self._backoff.ended(was_sound=is_sound or is_deleted)
        if is_deleted or not (is_sound and self._is_wanted):
            self._forget()

    def status(self) -> dict[str, Any] | None:
        """Describes the node, unless the site has a cluster of its own."""
        if not self._is_wanted:
            return None
        credential = str(directory.CREDENTIAL.absolute())
        return {"pid": self.pid, "endpoint": self.endpoint, "credential": credential}

    def _has_lost_files(self) -> bool:
        is_there = directory.CREDENTIAL.exists()
        self._has_formed |= is_there
        return self._has_formed and not is_there

    def _forget(self) -> None:
        """Deletes the data. The new address tells the masters that this is another cluster."""
        self._has_formed = False
        shutil.rmtree(NODE, ignore_errors=True)
        with socket.socket() as client, socket.socket() as peer:
            for one in (client, peer):
                one.bind(("127.0.0.1", 0))
            self.endpoint, self._peer = (f"127.0.0.1:{x.getsockname()[1]}" for x in (client, peer))

    def _start(self, python: str) -> None:
        self._served_s = self._unheard_s = 0.0
        # The site's settings for other nodes, and systemd's for the supervisor, do not apply.
        foreign = ("HOLDFAST_", "NOTIFY_SOCKET", "WATCHDOG_", "LISTEN_")
        env = {name: value for name, value in os.environ.items() if not name.startswith(foreign)}
        try:
            if _free_bytes() < (FREE_BYTES_MIN if NODE.exists() else START_BYTES_MIN):
                raise OSError(f"it needs {START_BYTES_MIN >> 20} MiB of free disk space")
            command = [
                _program(python),
                "serve",
                "--data-dir",
                str(NODE.absolute()),
                *_OPTIONS,
            ]
            command += ["--client-addr", self.endpoint, "--peer-addr", self._peer]
            command += [] if NODE.exists() else ["--form"]
            if not NODE.exists():
                NODE_LOG.unlink(missing_ok=True)
            with NODE_LOG.open("ab") as log:
                self._process = processes.spawn(
                    command, env=env, stdout=log, stderr=log, pass_fds=[self._lock]
                )
        except OSError as error:
            self._complain(str(error))
            self._backoff.ended(was_sound=False)

    def _kill(self, why: str | None) -> None:
        assert self._process is not None, "only a started node is killed"
        if why is not None:
            self._complain(why)
        processes.send(self._process.pid, signal.SIGKILL)

    def _complain(self, why: str) -> None:
        if why != self.trouble:
            note(f"the site goes on without its node: {why}")
        self.trouble = why


def _free_bytes() -> int:
    """Returns the free space for the node, whose folder may be a separate mount, or deleted."""
    try:
        return shutil.disk_usage(directory.HOME).free
    except FileNotFoundError:
        return shutil.disk_usage(".").free


def _program(python: str) -> str:
    places = [str(Path(sys.argv[0]).parent), sysconfig.get_path("scripts"), os.path.dirname(python)]
    found = shutil.which("holdfast", path=os.pathsep.join([*places, *os.get_exec_path()]))
    if found is None:
        raise OSError("the program holdfast is not installed; the Linux wheel has it")
    return found
