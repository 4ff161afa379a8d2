"""Pretend hosts whose worker processes run ``hosted.py``, and the events that they go through."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.checkout import ROOT
from tests.support.cluster import Cluster, wait_until
from tests.support.scale import HANG

HOSTED = Path(__file__).with_name("hosted.py")


class Line(NamedTuple):
    """The begin or the end of a step, or a failure."""

    word: str
    pid: int
    token: int


class Hosts(contextlib.ExitStack):
    """Each host is one master name, and is also the name of its change source in a group."""

    def __init__(
        self, cluster: Cluster, directory: Path, ttl: float, grace: float = 0.0, **variables: str
    ) -> None:
        super().__init__()
        self.cluster, self.directory = cluster, directory
        self.killed: set[int] = set()
        self._times = f"{ttl} {grace}"
        self._environment = {
            **cluster.environment,
            "HOLDFAST_ENDPOINTS": cluster.text,
            "PYTHONPATH": os.pathsep.join([str(ROOT / "python"), str(HOSTED.parent)]),
            "HOME": str(directory),  # gunicorn puts a socket there.
            **variables,
        }
        (directory / "steps").touch()

    def start(self, host: str, *arguments: str) -> Any:
        """Starts a worker, or a server with its workers."""
        environment = {
            **self._environment,
            "HOSTED": f"{self.directory} {host} {host} {self._times}",
        }
        with open(self.directory / "log", "ab") as log:
            process = subprocess.Popen(
                [sys.executable, *arguments],
                env=environment,
                cwd=self.directory,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.callback(_end, process)
        return process

    @property
    def log(self) -> str:
        return (self.directory / "log").read_text()

    def lines(self) -> list[Line]:
        rows = (line.split() for line in (self.directory / "steps").read_text().split("\n")[:-1])
        return [Line(word, int(pid), int(token)) for word, pid, token in rows]

    def statuses(self) -> dict[int, str]:
        """The status of each living worker."""
        found = {int(path.stem): path.read_text() for path in self.directory.glob("*.status")}
        return {pid: status for pid, status in found.items() if _is_alive(pid)}

    def until(self, condition: Callable[[], Any], what: str) -> Any:
        return wait_until(condition, lambda: f"{what}: {self.statuses()}\n{self.log}")

    def settle(self, hosts: int, workers: int) -> int:
        """Waits until one worker works, and each other host stands by. Returns the owner's pid."""
        wanted = [
            "owner",
            *["standing_by"] * (hosts - 1),
            *["waiting_for_name"] * (workers - hosts),
        ]
        seen = len(self.lines())

        def owner() -> int | None:
            statuses, new = self.statuses(), self.lines()[seen:]
            is_settled = sorted(statuses.values()) == wanted and new and new[-1].word != "fail"
            return new[-1].pid if is_settled and statuses.get(new[-1].pid) == "owner" else None

        return int(self.until(owner, "one works, and the others wait"))

    def fail_in_each_worker(self) -> None:
        seen, fail = len(self.lines()), self.directory / "fail"

        def failed() -> set[int]:
            return {one.pid for one in self.lines()[seen:] if one.word == "fail"}

        fail.touch()
        self.until(lambda: failed() >= set(self.statuses()), "the work fails in each worker")
        fail.unlink()
        self.until(lambda: "pauses for 1 s: ValueError: planted" in self.log, "that is logged")

    def kill(self, pid: int) -> None:
        self.killed.add(pid)
        os.kill(pid, signal.SIGKILL)
        self.until(lambda: not _is_alive(pid), "it has died")

    def have_an_outage(self) -> None:
        self.cluster.kill()
        self.until(lambda: set(self.statuses().values()) == {"connecting"}, "all say so")
        self.cluster.up()

    def check_steps(self) -> None:
        """No two steps have overlapped, and no worker has ended in disorder."""
        lines = self.lines()
        assert [one.token for one in lines] == sorted(one.token for one in lines)
        for line, following in zip(lines, [*lines[1:], None]):
            if line.word == "begin" and line.pid not in self.killed:
                assert following == line._replace(word="end")
        for text in ("Exception ignored", "never retrieved", "Unhandled error", "was destroyed"):
            assert text not in self.log


def _is_alive(pid: int) -> bool:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return "(zombie)" not in Path(f"/proc/{pid}/status").read_text()
    return False


def _end(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
    process.wait(HANG)
