"""Lets the workers of one kind of work take turns, and collects their figures."""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Callable, NamedTuple

from bench.clusters import Cluster
from bench.job import Job

WARM_UP_SECONDS = 0.15
HANG_SECONDS = 60
"""How much longer than its turn a worker may take."""


class Figures(NamedTuple):
    """What one turn has measured."""

    rate: float
    """Calls per second."""
    client: float
    """The client's CPU seconds for a call."""
    nodes: float
    """Those of all nodes."""


class Contestant:
    """A worker, which ends with the stack. After a failure, it has no figures.

    ``refill`` runs before each call, and is not measured.
    """

    def __init__(
        self,
        stack: contextlib.ExitStack,
        job: Job,
        cluster: Cluster,
        package: Path,
        refill: Callable[[], object] | None,
    ) -> None:
        self.figures: list[Figures] = []
        self._job, self._cluster, self._refill = job, cluster, refill
        command = [sys.executable, "-m", "bench.worker"]
        if job.interface == "rust":
            command = [os.environ["HOLDFAST_BESIDE"], "worker"]
        paths = f"{Path(__file__).parents[1]}{os.pathsep}{package}"
        self._worker = subprocess.Popen(
            [*command, json.dumps(job._asdict())],
            cwd=cluster.home,
            env={**cluster.environment, "PYTHONPATH": paths},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            start_new_session=True,
        )
        stack.enter_context(self._worker)
        stack.callback(self._end)

    def take_turn(self, seconds: float) -> None:
        """Measures the worker for this long."""
        if self._worker.returncode is not None:
            return
        end, runs = time.monotonic() + seconds, list[list[float]]()
        while not runs or (self._refill and time.monotonic() < end):
            if self._refill:
                self._refill()
            run = self._run(0 if self._refill else seconds)
            if run is None:
                print(f"bench: this worker has failed or hangs: {self._job}", file=sys.stderr)
                self.figures.clear()
                self._end()
                return
            runs.append(run)
        calls, took, client, nodes = map(sum, zip(*runs))
        self.figures.append(Figures(calls / took, client / calls, nodes / calls))

    def _run(self, seconds: float) -> list[float] | None:
        """The worker's three numbers, and the CPU seconds of the nodes. None after a failure."""
        assert self._worker.stdin
        assert self._worker.stdout
        before, answer = self._cluster.cpu_seconds(), b""
        with contextlib.suppress(BrokenPipeError):
            self._worker.stdin.write(b"%f\n" % seconds)
        if select.select([self._worker.stdout], [], [], seconds + HANG_SECONDS)[0]:
            answer = self._worker.stdout.readline()
        nodes = self._cluster.cpu_seconds() - before
        return [*map(float, answer.split()), nodes] if answer else None

    def _end(self) -> None:
        if self._worker.returncode is None:
            os.killpg(self._worker.pid, signal.SIGKILL)
            self._worker.wait()


def compete(contestants: list[Contestant], seconds: float, rounds: int) -> None:
    """Warms each up, and then runs the rounds, every second one in reverse order."""
    for one in contestants:
        one.take_turn(WARM_UP_SECONDS)
        one.figures.clear()
    for nth in range(rounds):
        for one in reversed(contestants) if nth % 2 else contestants:
            one.take_turn(seconds)
