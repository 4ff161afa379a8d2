"""When the container of a dead master is known to be gone."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.worker.docker import DockerLatentWorker
from twisted.internet import defer

from holdfast.buildbot.gates import latent

from ..edges import nothing, result_of


class Docker(DockerLatentWorker):
    """Is also the client of its daemon, and connects to nothing."""

    close, master = nothing, None

    def __init__(self, host, address, names=()):
        self.name, self.masterhash, self.master = "w", host, SimpleNamespace(hostname=host)
        self.docker_host, self.client_args, self.names = address, {}, list(names)

    def containers(self, **_):
        return [{"Id": one, "Names": [f"/{one}"]} for one in self.names]

    def remove_container(self, name, **_):
        self.names.remove(name)

    def _getDockerClient(self, _arguments):  # noqa: N802
        return self


@pytest.mark.parametrize(
    ("host", "address", "names", "is_gone"),
    [
        ("b", None, ["buildbot-w-a"], True),
        ("a", None, [], True),
        ("b", "tcp://docker.invalid", [], True),
        ("b", "tcp://localhost", [], False),
        ("b", "unix://daemon", [], False),
        ("b", None, [], False),
    ],
)
def test_missing_container_counts_only_on_the_same_daemon(
    monkeypatch, host, address, names, is_gone
):
    monkeypatch.setattr(latent, "threads", SimpleNamespace(deferToThread=defer.execute))
    instance = result_of(
        latent.describe(Docker("a", address), SimpleNamespace(render=defer.succeed))
    )
    heir = Docker(host, address, [*names, "buildbot-w-another"])
    assert (result_of(latent.remove(heir, instance)), heir.names) == (
        is_gone,
        ["buildbot-w-another"],
    )
    assert latent.is_own(heir, instance) == (host == "a")
