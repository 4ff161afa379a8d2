"""However code is run, an old owner's write is refused, and an innocent program can write."""

# guarantee: fenced-writes

from __future__ import annotations

import contextlib
import contextvars
import os
import subprocess

import pytest

from holdfast import LeaseLost, StaleFence, unfenced
from holdfast.lease import LeaseHolder, Loss
from tests.quick.base.ways import NET, WAYS
from tests.support.checkout import ROOT, binary
from tests.support.claims import Source
from tests.support.flavours import Blocking, got
from tests.support.scale import HANG, NEVER
from tests.support.threads import begin

SUCCESSORS = 100


class Job:
    """A program that runs in one way, first as an old owner and then again."""

    def __init__(self, flavour, own, client, environment):
        self.flavour, self.own = flavour, own
        self._client, self._environment = client, environment
        self.is_old = True
        self.leases = []
        """Those whose expiry the old owner notices. Of the others, only the cluster knows."""
        self.context = contextvars.copy_context()
        """What one run leaves to the next."""
        self.outcomes = []

    def lock(self):
        return self.own.locks.lock("job", ttl=NEVER)

    @contextlib.asynccontextmanager
    async def block(self):
        with contextlib.suppress(LeaseLost):
            if isinstance(self.flavour, Blocking):
                with self.lock() as lock:
                    yield lock
            else:
                async with self.lock() as lock:
                    yield lock

    async def turn(self, steps):
        async def work(turn):
            standby.stop()
            steps(turn)

        standby = self.own.standby("s", "m", ttl=NEVER)
        with contextlib.suppress(getattr(self.flavour, "Cancelled", ())):
            await got(standby.run(self.flavour.function(work)))

    def stall(self):
        """Ends an old owner's grant, and lets its successor write."""
        if not self.is_old:
            return
        client = self._client
        with unfenced():
            for lock in client.locks.list_locks():
                client.masters.close_lease(lock.holders[0].lease_id)
            if (owner := client.changesources.get(Source(client).id).claimant) is not None:
                client.masters.close_lease(owner.lease_id)
            _values(client).set("key", SUCCESSORS)
        for lease in self.leases:
            lease.life.end(Loss.EXPIRED)

    def fail_if_old(self):
        if self.is_old:
            raise ZeroDivisionError

    async def write(self):
        with self._noting():
            await got(_values(self.own).set("key", 1))

    def write_blocking(self, fence=None):
        state = self._client.state if fence is None else self._client.state.with_fence(fence)
        with self._noting():
            state.object("a", "A").set("key", 1)
        return self.outcomes[-1:]

    def write_by_command(self, *options):
        command = [binary(), "state", "set", "A/a", "key", "1", *options]
        ended = subprocess.run(command, env=self._environment, capture_output=True, timeout=HANG)
        self.outcomes.append({0: "written", 5: "refused"}.get(ended.returncode, ended.stderr))

    @contextlib.contextmanager
    def _noting(self):
        try:
            yield
        except StaleFence:
            self.outcomes.append("refused")
        else:
            self.outcomes.append("written")


def _values(client):
    return client.state.object("a", "A")


@pytest.mark.parametrize(
    ("way", "kind"),
    [
        pytest.param(way, kind, id=f"{way.run.__name__}-{kind.__name__}")
        for way in WAYS
        for kind in way.flavours
    ],
)
def test_only_an_old_owner_is_refused(cluster, client, monkeypatch, way, kind):
    async def judge():
        await way.run(job)
        assert (job.outcomes, _values(client).get("key")) == (["refused"], SUCCESSORS)
        await write_outside()
        job.is_old = False
        await way.run(job)
        await write_outside()
        assert job.outcomes[1:] == ["written"] * 5

    async def write_outside():
        await job.write()
        begin(job.write_blocking).result(HANG)

    def start(lease, began, start=LeaseHolder._start):
        job.leases.append(lease)
        start(lease, began)

    place = {"HOLDFAST_ENDPOINTS": cluster.text, "HOLDFAST_NAMESPACE": client.namespace}
    own = kind.Client(cluster.endpoints, namespace=client.namespace)
    job = Job(kind(), own, client, {**os.environ, **place})
    if way.refused == NET:
        monkeypatch.setattr(LeaseHolder, "_start", start)
    try:
        job.flavour.run(judge())
    finally:
        own.engine.close().result()


def test_the_manual_has_the_same_table():
    page = (ROOT / "docs/reference/fences.md").read_text()
    section = page.partition("\n## Python\n")[2].partition("\n## ")[0]
    rows = [line for line in section.splitlines() if line.startswith("| ")][1:]
    assert rows == list(dict.fromkeys(f"| {way.text} | {way.refused} |" for way in WAYS))
