"""Trains an instrumented holdfast, and writes its profile for scripts/dev/package-binary.

Code that the training never runs is optimised for size, which can make it slower.
So the training has a step for each row of scripts/bench. Plain reads and writes take most of it.
The clusters run in a temporary directory beside PROFILE, on free ports of 127.0.0.1.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import re
import select
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, cast

# Ends a training that hangs. A normal one takes about two minutes.
TRAINING_SECONDS_MAX = 1200
# `holdfast down` kills a node after 5 s, which may be too soon for a node that writes its counts.
STOP_SECONDS_MAX = 60
# Enough keys for a state that outgrows the processor's caches.
IMPORTED_KEYS = 100_000
# The size of the values of `holdfast bench`.
VALUE_BYTES = 200
STOP_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGALRM)


class Failed(Exception):
    """A step of the training has failed."""


def main() -> None:
    """Trains the program that the arguments name. Exits with 1 if a step fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="holdfast, compiled with -Cprofile-generate")
    parser.add_argument("profdata", help="the llvm-profdata of rustc's version of LLVM")
    parser.add_argument("profile", type=Path, help="the file to write, if all steps succeed")
    args = parser.parse_args()
    for number in STOP_SIGNALS:
        signal.signal(number, interrupt)
    signal.alarm(TRAINING_SECONDS_MAX)
    try:
        args.profile.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="training-", dir=args.profile.parent) as name:
            scratch = Path(name).resolve()
            train(args.binary.resolve(), scratch)
            merge(args.profdata, scratch).replace(args.profile)
    except (Failed, HTTPException, OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"train: {error}")


def interrupt(number: int, _frame: object) -> None:
    """Ends the training. Later signals are ignored, so that the cleanup finishes."""
    for each in STOP_SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    is_late = number == signal.SIGALRM
    raise Failed(f"not finished after {TRAINING_SECONDS_MAX} s" if is_late else "interrupted")


def train(binary: Path, scratch: Path) -> None:
    """Runs each step, on five clusters in turn."""
    clusters = [
        ("single", [one_node]),
        ("plain", [reads_and_writes, other_workloads, watches, commands, http, http_masters]),
        ("expiring", [lifetimes_and_commits]),
        ("large", [large_import, long_lists, consumers, large_values, restarts, masters]),
        ("secured", [tls, large_values]),
    ]
    for name, steps in clusters:
        with closing(Cluster(binary, scratch / name)) as cluster:
            if name == "secured":
                cluster.start_secured()
            else:
                cluster.run(f"up --direct --base-port 0 --nodes {1 if name == 'single' else 3}")
            for step in steps:
                began = time.monotonic()
                step(cluster)
                took = time.monotonic() - began
                print(f"train: {step.__name__.replace('_', ' ')}, {took:.0f} s", file=sys.stderr)
            cluster.stop()


def merge(profdata: str, scratch: Path) -> Path:
    """Merges all counts, and returns the profile. Raises `Failed` if the nodes have none."""
    nodes, profile = scratch / "nodes.profdata", scratch / "all.profdata"
    subprocess.run([profdata, "merge", "--output", nodes, *scratch.glob("*/*.node")], check=True)
    summary = subprocess.check_output([profdata, "show", nodes], text=True)
    if not re.search(r"^Maximum function count: [1-9]", summary, re.MULTILINE):
        raise Failed(f"the profile of the nodes is empty:\n{summary}")
    # Another process may have been killed before or while it wrote, so a bad file is skipped.
    others = [file for file in scratch.glob("*/*.profraw") if file.stat().st_size]
    command = [profdata, "merge", "--failure-mode=all", "--output"]
    subprocess.run([*command, profile, nodes, *others], check=True)
    return profile


def one_node(cluster: Cluster) -> None:
    """Reads and writes without followers."""
    cluster.bench("mixed --clients 1,64 --duration 1s")


def reads_and_writes(cluster: Cluster) -> None:
    """Runs the loads that matter most."""
    cluster.bench("state --clients 1,64 --duration 6s")
    cluster.bench("mixed --clients 1,64 --duration 8s")
    cluster.bench("state --clients 256 --connections 16 --duration 4s")
    cluster.bench("mixed --clients 64 --connections 16 --duration 2s")


def other_workloads(cluster: Cluster) -> None:
    """Claims change sources, commits transactions and saves objects."""
    for workload in ("claim", "stm", "object"):
        cluster.bench(f"{workload} --clients 1,64 --duration 2s")


def watches(cluster: Cluster) -> None:
    """Writes while each node serves a watch that matches, and one that does not."""
    watchers = [
        cluster.start(f"watch {prefix} --namespace _bench --endpoints {node['endpoint']}")
        for node in cluster.nodes()
        for prefix in ("state/", "state/other/")
    ]
    pipes = [watcher.stdout for watcher in watchers if watcher.stdout]
    load = cluster.start("bench state --clients 1,16 --duration 2s --warm-up 0s")
    received = 0
    while load.poll() is None:
        for pipe in select.select(pipes, [], [], 0.1)[0]:
            received += len(os.read(pipe.fileno(), 1 << 16))
    check_bench(finish(load))
    if not received or any(watcher.poll() is not None for watcher in watchers):
        raise Failed("a watch has ended, or no watch has reported a change")
    for watcher in watchers:
        watcher.terminate()


def commands(cluster: Cluster) -> None:
    """Makes the calls that `holdfast bench` lacks: contended locks, additions and creations."""
    for number in range(10):
        lines = ["lock turn -- true"] * 3 + ["state add train sum"] * 4
        lines += [f"state create train once-{number}-{each} 1" for each in range(2)]
        for process in [cluster.start(line) for line in lines]:
            finish(process)
    for line in ("status", "state list train", "lock list", "namespace list"):
        cluster.run(line)


def http(cluster: Cluster) -> None:
    """Creates random keys, reads them, and queues for a lock, over HTTP at each node."""
    end = time.monotonic() + 4

    def client(endpoint: str) -> None:
        with closing(HTTPConnection(endpoint, timeout=60)) as connection:
            request(connection, "GET", "/metrics")
            while time.monotonic() < end:
                for headers in ({}, {"If-None-Match": "*"}) * 2:
                    key = f"/v1/state?object=train&timeout=1m&key={random.getrandbits(64):x}"
                    request(
                        connection, "PUT", key, body=json.dumps(value(VALUE_BYTES)), headers=headers
                    )
                    request(connection, "GET", key)
                lock = "/v1/lock?name=turn&timeout=1m"
                fence = request(connection, "POST", f"{lock}&ttl=1m&wait=1m")
                request(connection, "DELETE", f"{lock}&fence={fence}")

    endpoints = [node["endpoint"] for node in cluster.nodes()] * 3
    with ThreadPoolExecutor(len(endpoints)) as pool:
        list(pool.map(client, endpoints))


def http_masters(cluster: Cluster) -> None:
    """Takes turns at three change sources over HTTP, with a master for each source at each node."""
    end = time.monotonic() + 3

    def master(number: int, endpoint: str) -> None:
        source = f"changesource=http-{number % 3}&timeout=1m"
        with closing(HTTPConnection(endpoint, timeout=60)) as connection:
            while time.monotonic() < end:
                me = f"{source}&master=http-{number}&turn={uuid.uuid4()}"
                fence = request(connection, "POST", f"/v1/claim?{me}&ttl=2m&wait=1m")
                key = f"/v1/state?object=train&key=last&{source}&fence={fence}"
                for _ in range(10):
                    request(connection, "POST", f"/v1/claim/renew?{me}&fence={fence}")
                request(connection, "PUT", key, body=str(number))
                request(connection, "DELETE", f"/v1/claim?{me}")

    endpoints = [node["endpoint"] for node in cluster.nodes() for _ in range(3)]
    with ThreadPoolExecutor(len(endpoints)) as pool:
        list(pool.map(master, range(len(endpoints)), endpoints))


def lifetimes_and_commits(cluster: Cluster) -> None:
    """Writes and commits values that last an hour, and others that expire during this step."""
    end = time.monotonic() + 6

    def client(endpoint: str) -> None:
        with closing(HTTPConnection(endpoint, timeout=60)) as connection:
            while time.monotonic() < end:
                for expire in ("1h", "1s"):
                    path = f"/v1/state?object=train&timeout=1m&key={value(16)}&expire={expire}"
                    request(connection, "PUT", path, body=json.dumps(value(VALUE_BYTES)))
                first, second = ({"object": "train", "key": value(16)} for _ in range(2))
                steps = [
                    {"op": "expect", **first, "mod_revision": None},
                    {"op": "put", **first, "value": value(VALUE_BYTES)},
                    {"op": "put", **second, "value": value(VALUE_BYTES)},
                    {"op": "add", "object": "train", "key": "count", "value": 1},
                ]
                body = json.dumps({"steps": steps})
                request(connection, "POST", "/v1/state/commit?timeout=1m", body=body)

    endpoints = [node["endpoint"] for node in cluster.nodes()] * 3
    with ThreadPoolExecutor(len(endpoints)) as pool:
        list(pool.map(client, endpoints))
    # The commands use gRPC.
    for number in range(50):
        cluster.run(f"state set train set-{number} 1 --expire 1h")
        cluster.run(f"state txn 'expect train txn-{number} absent' 'put train txn-{number} 1'")
    for prefix in "0123":
        cluster.run(f"state del train --prefix {prefix}")


def large_import(cluster: Cluster) -> None:
    """Loads keys in random order, then in sorted order from an export, and uses the large state."""
    for namespace, keys, size in (("waste", 8000, 4000), ("default", IMPORTED_KEYS, VALUE_BYTES)):
        with (cluster.home / "values").open("w") as file:
            for number in random.sample(range(keys), keys):
                row = {"object": "large", "key": f"key {number:07}", "json": value(size)}
                print(json.dumps(row), file=file)
        cluster.run(f"state import values --namespace {namespace}")
    cluster.run("state export exported")
    cluster.run("state import exported --namespace copy")
    # This leaves so much unused space in their files that the nodes rewrite their state.
    cluster.run("namespace remove waste --yes")
    cluster.run("namespace remove copy --yes")
    cluster.bench("state --clients 64 --connections 16 --duration 4s")
    cluster.run("backup saved")


def long_lists(cluster: Cluster) -> None:
    """Lists the imported keys, with the command and over HTTP."""
    for output in ("text", "jsonl"):
        finish(cluster.start("state list large", output))
    with closing(HTTPConnection(cluster.nodes()[0]["endpoint"], timeout=60)) as connection:
        for _ in range(20):
            for path in ("state/keys?object=large&", "changesources?", "masters?", "locks?"):
                request(connection, "GET", f"/v1/{path}timeout=1m")


def consumers(cluster: Cluster) -> None:
    """Follows the imported keys from the start, and then new keys with many consumers."""
    endpoints, writes = [node["endpoint"] for node in cluster.nodes()], 200

    def consume(endpoint: str, name: str, count: int) -> None:
        with closing(HTTPConnection(endpoint, timeout=60)) as connection:
            connection.request("GET", f"/v1/state/follow?object={name}")
            read_keys(connection.getresponse(), count)

    consume(endpoints[0], "large", IMPORTED_KEYS)
    cluster.run("state set news first 0")
    commands = [cluster.start("state follow large"), cluster.start("state follow news")]
    with ThreadPoolExecutor(32) as pool:
        readers = [pool.submit(consume, one, "news", writes + 1) for one in endpoints * 10]
        for command, count in zip(commands, (IMPORTED_KEYS, writes + 1)):
            readers.append(pool.submit(read_keys, command.stdout or (), count))
        with closing(HTTPConnection(endpoints[0], timeout=60)) as connection:
            for number in range(writes):
                path = f"/v1/state?object=news&timeout=1m&key={number}"
                request(connection, "PUT", path, body=json.dumps(value(VALUE_BYTES)))
        for reader in readers:
            reader.result()
    for command in commands:
        command.terminate()


def large_values(cluster: Cluster) -> None:
    """Reads and writes values of 20 kB and of 1 MB."""
    for size in (20_000, 1_000_000):
        cluster.bench(f"mixed --clients 1 --value-bytes {size} --duration 1s")


def restarts(cluster: Cluster) -> None:
    """Restarts all nodes, kills and freezes a leader, and adds a node."""
    # A killed node loses its counts, so the kill follows a clean stop.
    cluster.stop()
    # With a short log, the new node needs a snapshot.
    cluster.environment.update(HOLDFAST_SNAPSHOT_EVERY_ENTRIES="100", HOLDFAST_LOG_KEEP_ENTRIES="9")
    cluster.run("up")
    for fault, remedy in (("kill leader", "up"), ("pause leader", "local resume")):
        cluster.run(f"local {fault}")
        cluster.run("state add train sum")
        cluster.run(remedy)
    cluster.run("local join")


def masters(cluster: Cluster) -> None:
    """Starts two masters, and kills the one that owns their change source."""
    cluster.run("up --masters 2")
    cluster.run("local failover")


def tls(cluster: Cluster) -> None:
    """Reads and writes on a secured cluster."""
    cluster.bench("state --clients 1,64 --duration 2s")
    cluster.bench("mixed --clients 1,64 --duration 2s")


class Cluster:
    """A local cluster whose files and counts are all in `home`."""

    def __init__(self, binary: Path, home: Path) -> None:
        home.mkdir()
        self.binary, self.home = binary, home
        self.processes: list[subprocess.Popen[bytes]] = []
        self.secured: list[subprocess.Popen[bytes]] = []
        # These variables could lead a command to the user's own cluster.
        foreign = ("HOLDFAST_", "XDG_")
        self.environment = {k: v for k, v in os.environ.items() if not k.startswith(foreign)}
        self.environment.update(HOME=str(home), HOLDFAST_TIMEOUT="1m")
        # With a name, a command fails if this cluster is gone, and does not try the default port.
        self.environment["HOLDFAST_NAME"] = "train"

    def start(self, line: str, output: str = "jsonl") -> subprocess.Popen[bytes]:
        """Starts `holdfast LINE`, with this format of output."""
        words = shlex.split(line)
        # Nodes inherit the variable, and write a file each (%p). Clients share files (%m).
        counts = "%p.profraw" if words[0] in ("up", "local", "serve") else f"{words[0]}-%m.profraw"
        process = subprocess.Popen(
            [self.binary, "--output", output, *words],
            cwd=self.home,
            env={**self.environment, "LLVM_PROFILE_FILE": str(self.home / counts)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
        )
        self.processes.append(process)
        return process

    def start_secured(self) -> None:
        """Starts three nodes from a seed, because a cluster of `holdfast up` cannot have TLS."""
        addresses = [f"127.0.0.1:{port}" for port in free_ports(6)]
        endpoints = ",".join(addresses[:3])
        del self.environment["HOLDFAST_NAME"]
        self.environment.update(HOLDFAST_ENDPOINTS=endpoints, HOLDFAST_LOG="error")
        self.run("trust new .")
        for number, (client, peer) in enumerate(zip(addresses[:3], addresses[3:])):
            line = f"serve --seed seed --join {endpoints} --data-dir n{number}"
            line += f" --client-addr {client} --advertise-client {client} --peer-addr {peer}"
            self.secured.append(self.start(line))
        self.environment["HOLDFAST_CREDENTIAL"] = "admin.credential"
        self.run("init")

    def run(self, line: str) -> bytes:
        """Runs `holdfast LINE`, and returns its output. Raises `Failed` unless it exits with 0."""
        return finish(self.start(line))

    def bench(self, line: str) -> None:
        """Runs `holdfast bench LINE`. Raises `Failed` if one of its calls fails."""
        check_bench(self.run(f"bench {line} --warm-up 0s"))

    def nodes(self) -> list[dict[str, Any]]:
        """Lists the nodes, as `holdfast ps` does."""
        return [row for row in map(json.loads, self.run("ps").splitlines()) if "node" in row]

    def stop(self) -> None:
        """Stops the nodes cleanly. Raises `Failed` unless each one has written its counts."""
        pids = [node.pid for node in self.secured] or [node["pid"] for node in self.nodes()]
        for pid in pids:
            if not is_running(pid):
                raise Failed(f"a node of the {self.home.name} cluster has ended")
            os.kill(pid, signal.SIGTERM)
        end = time.monotonic() + STOP_SECONDS_MAX
        for pid in pids:
            while is_running(pid):
                if time.monotonic() > end:
                    raise Failed(f"a node has not stopped within {STOP_SECONDS_MAX} s")
                time.sleep(0.05)
            counts = self.home / f"{pid}.profraw"
            if not counts.exists() or not counts.stat().st_size:
                raise Failed(f"a node wrote no counts; is {self.binary} instrumented?")
            counts.rename(counts.with_suffix(".node"))
        # The kernel may still be ending a node, which a following `up` would take for running.
        self.run("down")

    def close(self) -> None:
        """Ends every process of this cluster, and deletes its data. The counts stay."""
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.wait()
        self.run("down --purge")


def free_ports(count: int) -> list[int]:
    """Returns free ports below the kernel's ephemeral ones, which a connection could take."""
    ports = []
    for port in random.sample(range(10_000, 20_000), 1000):
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            ports.append(port)
        if len(ports) == count:
            return ports
    raise Failed(f"127.0.0.1 has no {count} free ports")


def is_running(pid: int | None) -> bool:
    """Returns whether the process exists, and is not a zombie."""
    return Path(f"/proc/{pid}/exe").exists()


def finish(process: subprocess.Popen[bytes]) -> bytes:
    """Waits for a command, and returns its output. Raises `Failed` unless it exits with 0."""
    output = process.communicate()[0]
    if process.returncode:
        line = " ".join(cast("list[str]", process.args)[3:])
        raise Failed(f"holdfast {line} exited with {process.returncode}\n{output.decode()}")
    return output


def check_bench(output: bytes) -> None:
    """Raises `Failed` if a call of `holdfast bench` has failed. Its exit code does not say."""
    if any(run["errors"] or not run["ops"] for run in json.loads(output)["runs"]):
        raise Failed(f"calls of the benchmark have failed: {output.decode()}")


def request(connection: HTTPConnection, method: str, path: str, **more: Any) -> str | None:
    """Makes a request that must succeed. Returns the answer's fencing token, if it has one."""
    connection.request(method, path, **more)
    answer = connection.getresponse()
    body = answer.read()
    if answer.status >= 300:
        raise Failed(f"{method} {path} got {answer.status}: {body.decode()}")
    return answer.getheader("Holdfast-Fence")


def read_keys(lines: Iterable[bytes], count: int) -> None:
    """Reads a consumer's batches until they name `count` keys. Raises `Failed` if they end."""
    for line in lines:
        count -= line.count(b'"key":')
        if count <= 0:
            return
    raise Failed(f"a consumer has ended {count} keys early")


def value(size: int) -> str:
    """Returns a random text of `size` bytes."""
    return random.randbytes(size // 2).hex()


if __name__ == "__main__":
    main()
