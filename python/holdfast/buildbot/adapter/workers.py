"""Workers, their latent instances and their machines."""

from __future__ import annotations

from typing import Any

from holdfast.buildbot.adapter.parts import Part, Use

_WORKER = Part("buildbot.worker.base:AbstractWorker")
_LATENT = Part("buildbot.worker.latent:AbstractLatentWorker")
_DOCKER = Part("buildbot.worker.docker:DockerLatentWorker")
_MACHINE = Part("buildbot.machine.latent:AbstractLatentMachine")
_CONNECTION = Part("buildbot.worker.protocols.pb:Connection")

_WORKER.uses(Use.SHARED, "missing_timer workerforbuilders worker_basedir")
_WORKER.uses(Use.SHARED | Use.LOCKS, "access locks")
_LATENT.uses(Use.STANDBY, "state")
_DOCKER.sets(Use.STANDBY, "masterhash")
_MACHINE.uses(Use.STANDBY, "state")
Part("buildbot.worker.local:LocalWorker").uses(Use.STANDBY, "remote_worker")

START_MISSING_TIMER = _WORKER.hook(Use.SHARED, "startMissingTimer()")
"""Only the active master reports a missing worker."""
ATTACH = _CONNECTION.hook(Use.SHARED, "attached(mind)")
"""This method may wait for the database. Twisted reports a closed connection only afterwards."""
DISCONNECT = _CONNECTION.hook(Use.SHARED, "loseConnection()")
"""With TLS, Buildbot waits for the answer of a worker that may be gone."""
START_INSTANCE = _LATENT.hook(Use.STANDBY, "start_instance(build)")
"""An instance is recorded before it starts, so that an heir can remove it."""
STOP_MACHINE = _MACHINE.hook(Use.STANDBY, "stop_machine()")
"""A machine stays on while the other master uses it."""


@_WORKER.sets(Use.STANDBY, "_paused _pause_reason")
def set_pause(worker: Any, reason: str | None, *, is_paused: bool) -> None:
    """Sets a worker's pause in memory, without storing or announcing it."""
    worker._paused, worker._pause_reason = is_paused, reason


@_WORKER.uses(Use.STANDBY, "_old_builder_list")
def is_logging_in(worker: Any) -> bool:
    """Whether a worker is connected, and does not know its builders yet."""
    return worker.conn is not None and worker._old_builder_list is None


@_LATENT.uses(Use.STANDBY, "_soft_disconnect")
async def stop_instance(worker: Any) -> None:
    """Stops a latent worker's instance, as the end of the master would."""
    await worker._soft_disconnect(stopping_service=True)


@_MACHINE.uses(Use.STANDBY, "_stop")
def stop_if_idle(machine: Any) -> Any:
    """Stops a latent machine, unless one of its workers builds. Returns a Deferred."""
    return machine._stop()


@_DOCKER.uses(Use.STANDBY, "client_args _getDockerClient")
def docker_client(worker: Any, address: str | None) -> Any:
    """Connects to a Docker daemon with a worker's settings. Blocks."""
    return worker._getDockerClient({**worker.client_args, "base_url": address})
