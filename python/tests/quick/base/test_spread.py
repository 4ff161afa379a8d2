"""examples/spread.py evens out the machines or empties one, and says when it cannot."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter

from holdfast.instance import Instance
from tests.support.checkout import ROOT, binary
from tests.support.scale import HANG, NEVER


def test_sources_are_spread_and_a_machine_is_emptied(cluster, client, tmp_path):
    (tmp_path / "holdfast").symlink_to(binary())
    environment = {
        **cluster.environment,
        "PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}",
        "HOLDFAST_ENDPOINTS": cluster.text,
        "HOLDFAST_NAMESPACE": client.namespace,
    }

    def spread(*machines, code=0):
        command = [sys.executable, ROOT / "examples/spread.py", *machines]
        done = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=HANG
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def start(source, *masters):
        for master in masters:
            lease = client.masters.open_lease(master, Instance.random(), NEVER).id
            client.changesources.await_claim(lease, client.changesources.find_id(source))

    def load():
        sources = client.changesources.list_changesources()
        return Counter(source.claimant.master_name.rpartition("@")[2] for source in sources)

    start("other", "plain", "other@two")
    assert "SOURCE@MACHINE" in spread(code=1)

    for source in "abcd":
        start(source, f"{source}@one", f"{source}@two")
    assert "no master runs on three" in spread("three", code=1)
    spread()
    assert load() == {"one": 2, "two": 2, "plain": 1}
    assert spread() == ""

    spread("one")
    assert load() == {"two": 4, "plain": 1}
    # The former owners do not queue again, so no standby is left.
    assert "cannot move a, b, c, d" in spread("two", code=1)
