"""The main job for a client: create-once, a claim, a suspended owner, and its stale write.

usage: python main_job.py ENDPOINTS NAMESPACE [darwin|win32]

With a platform, Linux poses as that system by hiding everything that Python's documentation does
not list for it. Only the clock that counts suspended time on that system jumps, so a lease that
uses another clock stays alive.
"""

from __future__ import annotations

import asyncio
import errno
import importlib.util
import os
import selectors
import socket
import sys
import tempfile
import time
from unittest import mock

MODULES = ["holdfast", "holdfast.aio", "holdfast.instance", "holdfast.persistence", "holdfast.stm"]
NOT_ON_WINDOWS = {
    os: "O_CLOEXEC O_DIRECTORY O_NONBLOCK fork getuid pread pwrite register_at_fork uname",
    socket: "AF_UNIX MSG_DONTWAIT MSG_NOSIGNAL SO_REUSEPORT",
    time: "CLOCK_BOOTTIME CLOCK_MONOTONIC clock_gettime clock_gettime_ns",
}
suspended = 0.0
"""How long the machine has been suspended, in seconds."""


def disguise(platform: str) -> None:
    # Other libraries keep their Linux code; only this package is imported again.
    for module in MODULES:
        importlib.import_module(module)
    for module in list(sys.modules):
        if module.partition(".")[0] == "holdfast" and "._wire" not in module:
            del sys.modules[module]
    sys.platform = platform
    selectors.DefaultSelector = selectors.SelectSelector
    if platform == "darwin":
        del time.CLOCK_BOOTTIME
        return
    for module, names in NOT_ON_WINDOWS.items():
        for name in names.split():
            delattr(module, name)
    sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios"]))
    socket.socketpair = tcp_pair
    socket.socket.connect_ex = connect_as_winsock


def tcp_pair() -> tuple[socket.socket, socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        caller = socket.create_connection(server.getsockname())
        return server.accept()[0], caller


def connect_as_winsock(sock: socket.socket, address: object) -> int:
    code = socket.SocketType.connect_ex(sock, address)
    return errno.EWOULDBLOCK if code == errno.EINPROGRESS else code


def count_suspends() -> None:
    # The package makes its own instance of `time`. Give it the disguised one.
    make = importlib.util.module_from_spec
    with mock.patch(
        "importlib.util.module_from_spec", lambda spec: time if spec.name == "time" else make(spec)
    ):
        importlib.import_module("holdfast._engine.clock")
    if sys.platform == "win32":
        counter = time.perf_counter
        time.perf_counter = lambda: counter() + suspended
    else:
        counting = time.CLOCK_BOOTTIME if sys.platform == "linux" else time.CLOCK_MONOTONIC
        read = time.clock_gettime
        time.clock_gettime = lambda clock: read(clock) + (suspended if clock == counting else 0)


def main(endpoints: str, namespace: str) -> None:
    global suspended
    from holdfast import Client, StaleFence, aio
    from holdfast.instance import Instance
    from holdfast.persistence import Object, StoreError, make_store
    from holdfast.stm import Store

    options = {"namespace": namespace, "deadline": 600}
    with Client(endpoints, **options) as client, tempfile.TemporaryDirectory() as directory:
        poller = client.state.get_object_id("repo", "Poller")
        for value in (b"1", b"2"):
            made = client.state.atomic_create(poller, "first", lambda value=value: value)
            print("create", made.created, made.value)

        source = client.changesources.find_id("git-main")
        instance = Instance.from_file(os.path.join(directory, "instance"))
        print("instance", instance.origin.value)
        first = client.hold_lease("master-a", instance, ttl=600)
        fence = first.await_claim(source)
        suspended += 601
        print("live after a suspend", first.is_live)
        client.masters.set_state(client.masters.find_id("master-a"), False)
        with client.hold_lease("master-b", Instance.random(), ttl=600) as heir, heir.owning(source):
            print("owner", client.changesources.get(source).claimant.master_name)
            try:
                client.state.set(poller, "seen", b"late", fence=fence)
            except StaleFence:
                print("stale write refused")

        async def locked() -> None:
            async with aio.Client(endpoints, **options) as other, other.locks.lock("job"):
                print("locked", await other.locks.get("job") is not None)

        asyncio.run(locked())
        variables = Store(client, budget=600)
        variables.transact(lambda transaction: transaction.put("count", 7))
        print("variable", variables.transact(lambda transaction: transaction.get("count")))
        on_cluster = f"holdfast://{endpoints}/{namespace}?timeout_s=300"
        for kind, uri in (("cluster", on_cluster), ("files", directory)):
            try:
                store = make_store(uri)
                print(kind, store.load(store.save(Object("Job", b"make"))).body)
            except StoreError as error:
                print(kind, error)


if __name__ == "__main__":
    if sys.argv[3:] not in ([], [sys.platform]):
        disguise(sys.argv[3])
    count_suspends()
    main(*sys.argv[1:3])
