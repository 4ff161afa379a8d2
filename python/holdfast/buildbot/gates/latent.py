"""Finds and removes the latent instance that another master has started.

Buildbot's classes for containers and OpenStack name an instance after its master (``masterhash``).
Each master keeps its own name, so that a site on a copy of the database meets no instance of the
original by accident.
"""

from __future__ import annotations

import copy
from typing import Any
from urllib.parse import urlsplit

from buildbot.worker.docker import DockerLatentWorker
from buildbot.worker.kubernetes import KubeLatentWorker
from buildbot.worker.latent import AbstractLatentWorker, States
from twisted.internet import defer, threads

from holdfast.buildbot import adapter

_LOCAL_SCHEMES = ("", "unix", "http+unix", "npipe")
_LOCAL_HOSTS = (None, "localhost", "127.0.0.1", "::1")


def is_latent(worker: Any) -> bool:
    """Whether the master starts this worker on demand."""
    return isinstance(worker, AbstractLatentWorker)


def has_instance(worker: Any) -> bool:
    """Whether this master has begun to start an instance, and has not finished stopping it."""
    return is_latent(worker) and worker.state not in (States.NOT_SUBSTANTIATED, States.SHUT_DOWN)


def needs_login(worker: Any) -> bool:
    """Whether a build on this worker must wait for an instance to log in."""
    return is_latent(worker) and not worker.substantiated


async def describe(worker: Any, build: Any) -> dict[str, Any]:
    """Returns what :func:`remove` needs to know about the instance for a build."""
    instance = {"hash": getattr(worker, "masterhash", None), "host": worker.master.hostname}
    if isinstance(worker, DockerLatentWorker):
        instance["docker_host"] = await build.render(worker.docker_host)
    return instance


def is_own(worker: Any, instance: dict[str, Any]) -> bool:
    """Whether Buildbot itself would treat the instance as belonging to this master."""
    return instance["hash"] is not None and instance["hash"] == getattr(worker, "masterhash", None)


async def remove(worker: Any, instance: dict[str, Any]) -> bool:
    """Asks a worker's class to remove an instance. Returns whether it is known to be gone."""
    twin = copy.copy(worker)
    twin.masterhash = instance["hash"]
    if isinstance(worker, DockerLatentWorker) and "docker_host" in instance:
        address = instance["docker_host"]
        was_found = await threads.deferToThread(_remove_container, twin, address)
        # A local address leads to another daemon on each machine.
        return bool(was_found or instance["host"] == worker.master.hostname or _is_remote(address))
    await defer.maybeDeferred(twin.stop_instance, False)
    # Other classes return without waiting, or know only the instance in their memory.
    return isinstance(worker, KubeLatentWorker)


def _remove_container(worker: Any, address: str | None) -> bool:
    client = adapter.workers.docker_client(worker, address)
    try:
        name = worker.getContainerName()
        similar = client.containers(all=1, filters={"name": name})
        found = [one["Id"] for one in similar if f"/{name}" in one["Names"]]
        for container in found:
            client.remove_container(container, v=True, force=True)
        return bool(found)
    finally:
        client.close()


def _is_remote(address: str | None) -> bool:
    parts = urlsplit(address or "")
    return parts.scheme not in _LOCAL_SCHEMES and parts.hostname not in _LOCAL_HOSTS
