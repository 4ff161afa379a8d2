"""The Python rows of ``scripts/bench --beside etcd``: Holdfast's client beside aetcd, as a table.

Each row gets two new clusters of three nodes, on free ports of 127.0.0.1. A round measures the
clients in turn, each in a new process. The table has the medians over the rounds, and the median
and the range of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import platform
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Callable, NamedTuple, TypeVar

from train import free_ports

ROOT = Path(__file__).resolve().parents[3]
READY_SECONDS = 30
"""How long a cluster may take to start."""
FIGURES = {"rate": ("rate", "/s"), "cpu_us": ("client's CPU time for a call", " µs")}
# These variables could lead a client to the user's own cluster.
ENVIRONMENT = {
    k: v for k, v in os.environ.items() if not k.startswith(("HOLDFAST_", "XDG_", "ETCD"))
}

T = TypeVar("T")


class Row(NamedTuple):
    """What one row measures. aetcd makes the same call with as many tasks."""

    flavour: str
    call: str
    tasks: int


ROWS = {
    "python": [Row("asyncio", call, tasks) for call in ("set", "get") for tasks in (1, 64)],
    "python-blocking": [Row("blocking", call, 1) for call in ("set", "get")],
    "python-twisted": [Row("Twisted", call, tasks) for call in ("set", "get") for tasks in (1, 64)],
}


def main() -> None:
    """Prints the table of the rows that the arguments name."""
    parser = argparse.ArgumentParser(prog="scripts/bench --beside etcd")
    parser.add_argument("seconds", type=positive, nargs="?", default=5)
    parser.add_argument("rounds", type=positive, nargs="?", default=5)
    parser.add_argument("--rows", type=rows_named, default=",".join(ROWS))
    args = parser.parse_intermixed_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="beside-python-") as scratch:
        packages = {"": ROOT / "python"}
        if commit := os.environ.get("HOLDFAST_EARLIER"):
            packages[f", client of {commit}"] = package_at(commit, Path(scratch))
        etcd = subprocess.check_output(["etcd", "--version"], text=True).split()[2]
        print(f"Python {platform.python_version()}.\n")
        print(f"| row | figure | Holdfast | aetcd, etcd {etcd} | ratio |\n|---|---|---|---|---|")
        for row in args.rows:
            compare(row, packages, args.seconds, args.rounds)


def positive(text: str) -> int:
    """A count of seconds or rounds."""
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is less than 1")
    return int(text)


def rows_named(names: str) -> list[Row]:
    """The rows of a list such as ``python,python-blocking``."""
    if not set(names.split(",")) <= set(ROWS):
        raise argparse.ArgumentTypeError(f"the Python rows are {', '.join(ROWS)}; run others apart")
    return [row for name in names.split(",") for row in ROWS[name]]


def package_at(commit: str, directory: Path) -> Path:
    """Unpacks the package of a commit, and returns the folder to import it from."""
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", commit, "python/holdfast"])
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return directory / "python"


def compare(row: Row, packages: dict[str, Path], seconds: int, rounds: int) -> None:
    """Measures one row, and prints its lines for each package."""
    title = f"Python, {row.flavour} {row.call}, {row.tasks} task{'s' * (row.tasks > 1)}"
    print(f"bench: {title}", file=sys.stderr)
    with holdfast_cluster() as endpoints, etcd_cluster() as leader:
        clients = {label: (row, endpoints, path) for label, path in packages.items()}
        clients["aetcd"] = (row._replace(flavour="aetcd"), leader, ROOT / "python")
        found: dict[str, list[dict[str, float]]] = {label: [] for label in clients}
        for nth in range(rounds):
            for label in reversed(clients) if nth % 2 else clients:
                found[label].append(measure(*clients[label], seconds))
    for key, (figure, unit) in FIGURES.items():
        theirs = [one[key] for one in found["aetcd"]]
        for label in packages:
            ours = [one[key] for one in found[label]]
            ratios = [our / their for our, their in zip(ours, theirs)]
            both = f"{median(ours):.0f}{unit} | {median(theirs):.0f}{unit}"
            ratio = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            print(f"| {title}{label} | {figure} | {both} | {ratio} |", flush=True)


def measure(row: Row, endpoints: str, package: Path, seconds: int) -> dict[str, float]:
    """The figures of one client in one round."""
    program = Path(__file__).with_name("bench_python_calls.py")
    arguments = map(str, (row.flavour, endpoints, row.call, row.tasks, seconds))
    environment = {**ENVIRONMENT, "PYTHONPATH": str(package)}
    printed = subprocess.check_output([sys.executable, program, *arguments], env=environment)
    return dict(json.loads(printed))


@contextlib.contextmanager
def holdfast_cluster() -> Iterator[str]:
    """Runs three nodes, and yields their endpoints."""
    binary = os.environ["HOLDFAST_BINARY"]
    addresses = [f"127.0.0.1:{port}" for port in free_ports(6)]
    clients, peers = addresses[:3], addresses[3:]

    def voters() -> int:
        listed = output_of(binary, f"members list --output jsonl --endpoints {clients[0]}")
        return sum(json.loads(line)["voter"] for line in listed.splitlines())

    with nodes(binary) as start:
        for nth, (client, peer) in enumerate(zip(clients, peers)):
            line = f"serve --data-dir n{nth} --client-addr {client} --peer-addr {peer}"
            start(f"{line} --join {clients[0]}" if nth else f"{line} --form")
        wait_for(lambda: voters() == 3, "Holdfast has no three voters")
        yield ",".join(clients)


@contextlib.contextmanager
def etcd_cluster() -> Iterator[str]:
    """Runs three nodes, and yields the endpoint of their leader."""
    urls = [f"http://127.0.0.1:{port}" for port in free_ports(6)]
    clients, peers = urls[:3], urls[3:]
    members = ",".join(f"n{nth}={peer}" for nth, peer in enumerate(peers))

    def leader() -> str | None:
        listed = output_of("etcdctl", f"--endpoints {','.join(clients)} endpoint status -w json")
        for node in json.loads(listed or "[]"):
            if node["Status"].get("leader") == node["Status"]["header"]["member_id"]:
                return str(node["Endpoint"]).removeprefix("http://")
        return None

    with nodes("etcd") as start:
        for nth, (client, peer) in enumerate(zip(clients, peers)):
            line = f"--name n{nth} --data-dir n{nth} --initial-cluster {members}"
            line += f" --listen-client-urls {client} --advertise-client-urls {client}"
            start(f"{line} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}")
        yield wait_for(leader, "etcd has no leader")


@contextlib.contextmanager
def nodes(program: str) -> Iterator[Callable[[str], None]]:
    """Yields a function that starts a node. Kills the nodes and deletes their data at the end."""
    with contextlib.ExitStack() as stack:
        home = stack.enter_context(tempfile.TemporaryDirectory(prefix="beside-python-"))

        def start(line: str) -> None:
            command, quiet = [program, *line.split()], subprocess.DEVNULL
            node = subprocess.Popen(command, cwd=home, env=ENVIRONMENT, stdout=quiet, stderr=quiet)
            stack.enter_context(node)
            stack.callback(node.kill)

        yield start


def output_of(program: str, line: str) -> str:
    """What a command prints; empty if it fails."""
    done = subprocess.run([program, *line.split()], env=ENVIRONMENT, capture_output=True, text=True)
    return "" if done.returncode else done.stdout


def wait_for(find: Callable[[], T | None], failure: str) -> T:
    """Returns the first true result of a function, or ends the program."""
    end = time.monotonic() + READY_SECONDS
    while not (found := find()):
        if time.monotonic() > end:
            sys.exit(f"bench: {failure} after {READY_SECONDS} s")
        time.sleep(0.1)
    return found


if __name__ == "__main__":
    main()
