"""Runs three nodes of Holdfast or etcd, with default timers, on free ports of 127.0.0.1."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Callable, TypeVar

from train import free_ports

READY_SECONDS = 30
"""How long a cluster may take to start."""
# These variables could lead a client to the user's own cluster, or keep Python from caching code.
FOREIGN = ("HOLDFAST_", "XDG_", "ETCD", "PYTHON")

T = TypeVar("T")


class Cluster:
    """The processes and files of a cluster, which all end with the stack."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self._stack = stack
        self._pids: list[int] = []
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="beside-")))
        self.environment = {k: v for k, v in os.environ.items() if not k.startswith(FOREIGN)}
        """Leads a client to this cluster."""
        self.environment["HOME"] = str(self.home)
        self.endpoints = ""
        """Those of Holdfast with the leader first, or that of etcd's leader."""
        self.credential: str | None = None

    def start(self, program: str, line: str) -> None:
        """Starts a node."""
        quiet = subprocess.DEVNULL
        node = subprocess.Popen(
            [program, *line.split()],
            cwd=self.home,
            env=self.environment,
            stdout=quiet,
            stderr=quiet,
        )
        self._stack.enter_context(node)
        self._stack.callback(node.kill)
        self._pids.append(node.pid)

    def run(self, program: str, line: str) -> str:
        """What a command prints. Raises `RuntimeError` if it fails."""
        command = [program, *line.split()]
        done = subprocess.run(
            command, cwd=self.home, env=self.environment, capture_output=True, text=True
        )
        if done.returncode:
            raise RuntimeError(f"{program} {line} failed: {done.stderr}")
        return done.stdout

    def cpu_seconds(self) -> float:
        """The CPU time of all nodes. The clocks are those of clock_getcpuclockid(3) on Linux."""
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self._pids)


@contextlib.contextmanager
def holdfast(binary: str, is_secured: bool) -> Iterator[Cluster]:
    """Runs Holdfast. A secured cluster also gets the files ``http.curl`` and ``http.ca.pem``."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(6)]
    clients, peers = addresses[:3], addresses[3:]

    def leader_first() -> list[str]:
        listed = cluster.run(binary, f"members list --output jsonl --endpoints {clients[0]}")
        voters = [it for it in map(json.loads, listed.splitlines()) if it["voter"]]
        leaders = [it["address"] for it in voters if it["role"] == "leader"]
        return sorted(clients, key=leaders.count, reverse=True) * (len(voters) == 3) * len(leaders)

    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack)
        if is_secured:
            cluster.run(binary, "trust new .")
        for nth, (client, peer) in enumerate(zip(clients, peers)):
            line = f"serve --data-dir n{nth} --client-addr {client} --peer-addr {peer}"
            if is_secured:
                line += f" --seed seed --join {','.join(clients)} --advertise-client {client}"
            else:
                line += f" --join {clients[0]}" if nth else " --form"
            cluster.start(binary, line)
        if is_secured:
            cluster.credential = str(cluster.home / "admin.credential")
            cluster.environment["HOLDFAST_CREDENTIAL"] = cluster.credential
            cluster.run(binary, f"init --endpoints {','.join(clients)}")
        cluster.endpoints = ",".join(wait_for(leader_first, "Holdfast has no three voters"))
        cluster.environment.update(HOLDFAST_ENDPOINTS=cluster.endpoints, HOLDFAST_BINARY=binary)
        if is_secured:
            cluster.run(binary, "clients add http --format curl")
        yield cluster


@contextlib.contextmanager
def etcd() -> Iterator[Cluster]:
    """Runs etcd."""
    urls = [f"http://127.0.0.1:{port}" for port in free_ports(6)]
    clients, peers = urls[:3], urls[3:]
    members = ",".join(f"n{nth}={peer}" for nth, peer in enumerate(peers))

    def leader() -> str | None:
        listed = cluster.run("etcdctl", f"--endpoints {','.join(clients)} endpoint status -w json")
        for node in json.loads(listed):
            if node["Status"].get("leader") == node["Status"]["header"]["member_id"]:
                return str(node["Endpoint"]).removeprefix("http://")
        return None

    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack)
        for nth, (client, peer) in enumerate(zip(clients, peers)):
            line = f"--name n{nth} --data-dir n{nth} --initial-cluster {members}"
            line += f" --listen-client-urls {client} --advertise-client-urls {client}"
            line += f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
            # Nothing compacts its history, which large values fill quickly.
            cluster.start("etcd", f"{line} --quota-backend-bytes {8 << 30}")
        cluster.endpoints = wait_for(leader, "etcd has no leader")
        cluster.environment.update(
            ETCDCTL_ENDPOINTS=cluster.endpoints, ETCDCTL_COMMAND_TIMEOUT="1m"
        )
        yield cluster


def wait_for(find: Callable[[], T | None], failure: str) -> T:
    """Returns the first true result of a function, whose commands may fail until then."""
    end, cause = time.monotonic() + READY_SECONDS, None
    while time.monotonic() < end:
        try:
            if found := find():
                return found
        except RuntimeError as error:
            cause = error
        time.sleep(0.1)
    raise RuntimeError(f"{failure} after {READY_SECONDS} s") from cause
