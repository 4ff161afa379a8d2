"""Measures the named rows, and prints them as a table.

Rows that need the same contents share new clusters. A round gives each client one turn. The table
has the medians over the rounds, and the median and the range of the rounds' ratios. A failure costs
only its own figures, and makes the exit code 1.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import platform
import signal
import subprocess
import sys
import tempfile
import traceback
from functools import partial
from itertools import groupby
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench import clusters, contents, rows
from bench.contestants import Contestant, Figures, compete
from bench.job import Job
from bench.rows import Row

ROOT = Path(__file__).resolve().parents[4]
ETCD_INTERFACES = {"blocking": "asyncio", "twisted": "asyncio"}
"""aetcd stands for each flavour."""


class Release(NamedTuple):
    """A server and command, and the folder to import the Python client from."""

    binary: str
    package: Path


class Side(NamedTuple):
    """A filled cluster."""

    cluster: clusters.Cluster
    marks: contents.Marks
    package: Path


def main() -> int:
    """Prints the table, and returns the exit code."""
    parser = argparse.ArgumentParser(prog="scripts/bench --beside etcd")
    parser.add_argument("seconds", type=float, nargs="?", default=5)
    parser.add_argument("rounds", type=int, nargs="?", default=5)
    parser.add_argument("--rows", type=rows.named, required=True)
    args = parser.parse_intermixed_args()
    if not (0 < args.seconds <= 3600 and args.rounds > 0):
        parser.error("give more than 0 and at most 3600 seconds, and at least one round")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    is_whole = True
    with tempfile.TemporaryDirectory(prefix="beside-") as scratch:
        releases = find_releases(Path(scratch))
        print_head(has_earlier=len(releases) > 1)
        for _, sharing in groupby(args.rows, needs):
            group = list(sharing)
            try:
                is_whole &= measure(group, releases, args.seconds, args.rounds)
            except Exception:
                traceback.print_exc()
                print(f"| {', '.join(row.name for row in group)} | failed |", flush=True)
                is_whole = False
    return 0 if is_whole else 1


def needs(row: Row) -> object:
    """What a row needs of its clusters."""
    return contents.OF_WORK[row.work], row.size, row.is_secured


def find_releases(scratch: Path) -> list[Release]:
    """This checkout, and the earlier release if the environment names one."""
    now = Release(os.environ["HOLDFAST_BINARY"], ROOT / "python")
    earlier = now._replace(binary=os.environ.get("HOLDFAST_EARLIER_BINARY") or now.binary)
    if commit := os.environ.get("HOLDFAST_EARLIER"):
        archive = subprocess.check_output(["git", "-C", ROOT, "archive", commit, "python/holdfast"])
        subprocess.run(["tar", "-x", "-C", scratch], input=archive, check=True)
        earlier = earlier._replace(package=scratch / "python")
    return list(dict.fromkeys([now, earlier]))


def measure(group: list[Row], releases: list[Release], seconds: float, rounds: int) -> bool:
    """Measures and prints rows that share clusters. Returns whether all workers have succeeded."""
    first, is_whole = group[0], True
    fill = contents.OF_WORK[first.work]
    with contextlib.ExitStack() as stack:
        ours, etcd = [], None
        for binary, package in releases:
            cluster = stack.enter_context(clusters.holdfast(binary, first.is_secured))
            ours.append(Side(cluster, fill.holdfast(cluster, first.size), package))
        if first.work not in rows.NOT_IN_ETCD:
            cluster = stack.enter_context(clusters.etcd())
            etcd = Side(cluster, fill.etcd(cluster, first.size), ROOT / "python")
        for (work, _), alike in groupby(group, lambda row: (row.work, row.tasks)):
            peer = None if work in rows.NOT_IN_ETCD else etcd
            is_whole &= compare(list(alike), ours, peer, seconds, rounds)
    return is_whole


def compare(
    alike: list[Row], ours: list[Side], etcd: Side | None, seconds: float, rounds: int
) -> bool:
    """Measures and prints rows that differ only in their interface."""
    work, size, _, tasks, _ = alike[0]
    print(f"bench: {', '.join(row.name for row in alike)}", file=sys.stderr)
    with contextlib.ExitStack() as stack:
        workers: dict[tuple[int, str], Contestant] = {}

        def figures(side: Side, interface: str) -> list[Figures]:
            """The list that a worker fills. Starts the worker, unless another row has."""
            if (id(side), interface) not in workers:
                job = Job(side is etcd, interface, work, size, tasks, **side.marks)
                refill = None
                if used_up := contents.USED_UP.get(work):
                    fill = used_up.etcd if side is etcd else used_up.holdfast
                    refill = partial(fill, side.cluster, size)
                worker = Contestant(stack, job, side.cluster, side.package, refill)
                workers[id(side), interface] = worker
            return workers[id(side), interface].figures

        found = [
            (
                [figures(side, row.interface) for side in ours],
                etcd and figures(etcd, ETCD_INTERFACES.get(row.interface, row.interface)),
            )
            for row in alike
        ]
        compete(list(workers.values()), seconds, rounds)
    best = min((cpu(now) for (now, *_), _ in found if now), default=0) if len(alike) > 1 else 0
    for row, (of_releases, theirs) in zip(alike, found):
        print_row(row, of_releases, theirs, best)
    return all(worker.figures for worker in workers.values())


def print_head(has_earlier: bool) -> None:
    """Prints the versions, and the head of the table."""
    etcd = subprocess.check_output(["etcd", "--version"], text=True).split()[2]
    print(f"Python {platform.python_version()}, etcd {etcd}.")
    print("Rates are calls per second. CPU is the time for a call, of the client + all nodes.\n")
    ours = ["rate", "over etcd's", "CPU"]
    cells = ["row", "etcd's rate", "etcd's CPU", *ours, "CPU over our best interface's"]
    cells += [f"earlier: {cell}" for cell in ours if has_earlier]
    print(f"| {' | '.join(cells)} |\n{'|---' * len(cells)}|", flush=True)


def print_row(row: Row, ours: list[list[Figures]], etcd: list[Figures] | None, best: float) -> None:
    """Prints one line. `best` is the CPU time of our cheapest interface, or 0."""
    now, *earlier = ([rate(side), ratio(side, etcd), cpu_text(side)] for side in ours)
    over_best = f"{cpu(ours[0]) / best:.1f}" if best and ours[0] else "-"
    theirs = ["-", "-"] if etcd is None else [rate(etcd), cpu_text(etcd)]
    cells = [row.name, *theirs, *now, over_best, *(cell for side in earlier for cell in side)]
    print(f"| {' | '.join(cells)} |", flush=True)


def rate(turns: list[Figures]) -> str:
    """The median rate."""
    return rounded(median(turn.rate for turn in turns)) if turns else "failed"


def ratio(ours: list[Figures], theirs: list[Figures] | None) -> str:
    """The median and the range of the rounds' ratios."""
    ratios = [our.rate / their.rate for our, their in zip(ours, theirs or [])]
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})" if ratios else "-"


def cpu(turns: list[Figures]) -> float:
    """The median CPU seconds of the client and the nodes together."""
    return median(turn.client + turn.nodes for turn in turns)


def cpu_text(turns: list[Figures]) -> str:
    """The median CPU times of the client and of the nodes."""
    if not turns:
        return "-"
    client, nodes = median(turn.client for turn in turns), median(turn.nodes for turn in turns)
    return f"{rounded(client * 1e3)} + {rounded(nodes * 1e3)} ms"


def rounded(number: float) -> str:
    """Three significant digits."""
    return f"{float(f'{number:.3g}'):,g}"


if __name__ == "__main__":
    sys.exit(main())
