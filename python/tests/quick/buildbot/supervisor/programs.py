"""Real processes that only wait, under the command lines of Buildbot and of the supervisor."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys

from holdfast.buildbot.supervisor import wire

from .machine import put

WAIT = "echo $$; read _; exit"
"""A script that names its process, and ends with its input."""
_MASTER = """
import os

def main():
    os.chdir(os.environ.get("MOVES_TO", "."))
    if "IS_FORK" not in os.environ:
        os.setsid()
    os.write(1, b"%d\\n" % os.getpid())
    os.read(0, 1)
"""


class Programs:
    """Starts the processes, and ends them. ``pids`` has all of them."""

    def __init__(self, folder):
        self.pids = set()
        self._folder, self._running = folder, contextlib.ExitStack()

    def close(self):
        self._running.close()

    def start(self, words, env=None, **options):
        """Runs a shell under the name ``words[0]``, up to its first line, which has a pid."""
        paths = {name: value for name, value in os.environ.items() if name.endswith("PATH")}
        env = {**paths, **(env or {})}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        process = subprocess.Popen(words, executable="bash", env=env, **pipes, **options)
        self._running.enter_context(process)
        self.pids |= {process.pid, int(process.stdout.readline())}
        return process

    def pose_as(self, line, **options):
        """Starts a process with a command line such as ``python buildbot start``."""
        interpreter, script, *rest = line.split()
        put(self._folder, {script: WAIT})
        return self.start([interpreter, self._folder / script, *rest], **options)

    def supervisor(self, path, cwd=".", main=wire.MAIN, **variables):
        """Starts the parent of a master. It has no control socket."""
        files = {"__init__.py": "", "buildbot/supervised.py": _MASTER}
        put(self._folder / "holdfast", files)
        master = [sys.executable, "-c", main, "3", "4", path]
        env = {"PYTHONPATH": str(self._folder), **variables}
        return self.start(["sh", "-c", '"$@"; exit', "sh", *master], env, cwd=cwd)
