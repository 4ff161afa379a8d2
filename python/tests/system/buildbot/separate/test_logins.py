"""A standby's masters take the token out of their poller's name during an upgrade."""

from __future__ import annotations

import shutil

import pytest

from tests.support.buildbot.masters import Pair, holdfast
from tests.support.cluster import wait_until
from tests.system.buildbot.shared.farm import released

from .replay import POLLER, URL, one_node

pytestmark = pytest.mark.full


# guarantee: one-poller-per-source, no-lost-change
def test_upgrade_moves_the_progress_and_removes_the_token(site, repository):
    url = URL.replace("//", "//secret@")
    source = POLLER.format(path=str(repository.path), url=url, refs="branch='main'", more={})
    with one_node() as cluster, cluster.client(namespace="logins") as client:
        config = "import os\n" + source.replace("86400", "1")
        config += holdfast(cluster, "logins", None, standby=True, everywhere=["Probe"])
        pair = Pair(*(site.master(f"logins-{name}", config) for name in "ab"))
        added = []

        def push():
            added.extend(repository.commit())
            wait_until(lambda: added[-1] in found(), pair.masters[0].log)

        def found():
            return {revision for one in pair.masters for revision in one.changes()}

        def stored():
            objects = [
                one for one in client.state.list_objects() if "Standby" not in one.class_name
            ]
            values = [client.state.list_state(one.id) for one in objects]
            return str([objects, values, client.changesources.list_changesources()])

        try:
            for master in pair.masters:
                with released(master, "0.13.0"):
                    master.start().wait_running()
                wait_until(lambda: "lastRev" in stored(), master.log)
            push()
            since = {}
            for master in pair.masters:
                master.stop()
                shutil.rmtree(master.path / "released")
                since[master] = len(master.log())
                master.start().wait_running()
                push()
            wait_until(lambda: "secret" not in stored(), stored)
            push()
        finally:
            pair.stop()
    assert found() == set(added)
    lines = [line for one in since for line in one.log()[since[one] :].splitlines()]
    assert [one for one in lines if "[holdfast]" in one and "secret" in one] == []
