"""An operator sees what each namespace stores and withholds."""

# guarantee: inspectable-state, safe-restore

from __future__ import annotations

import contextlib
import http.client
import json
import shutil

import pytest

from holdfast import LockTaken
from tests.support.cluster import run_cluster, wait_until
from tests.support.scale import HANG, scale

PAGE = scale(1000, 2)
"""At full scale, the command needs a second page too."""


def ask(cluster, method, path, body=None):
    with contextlib.closing(http.client.HTTPConnection(cluster.direct[0], timeout=HANG)) as link:
        link.request(method, path, body)
        return json.load(link.getresponse())


def listed(cluster, *flags):
    found = json.loads(cluster.run("namespace", "list", "-o", "json", *flags))["namespaces"]
    return {one["namespace"]: one for one in found}


def test_sizes_follow_the_data_and_come_in_pages(tmp_path):
    (tmp_path / "body").write_bytes(bytes(100_000))
    with run_cluster(1) as cluster:
        for command in (
            ("state", "set", "o", "k", "1" * 5000),
            ("stm", "put", "v", "1"),
            ("object", "save", str(tmp_path / "body")),
            ("changesource", "claim", "git", "--as", "a", "--ttl", "1h"),
        ):
            cluster.run(*command, "--namespace", "z")
        ask(cluster, "POST", "/v1/lock?name=l&ttl=1h&namespace=z")
        z = listed(cluster)["z"]
        kinds = {kind: one for kind, one in z.items() if isinstance(one, dict)}
        assert [one["count"] for one in kinds.values()] == [1] * 7
        assert int(z["bytes"]) == sum(int(one["bytes"]) for one in kinds.values())
        assert 5000 < int(z["values"]["bytes"]) < 5100
        assert 100_000 < int(z["stored_objects"]["bytes"]) < 100_200
        cluster.run("state", "del", "o", "k", "--namespace", "z")
        assert listed(cluster)["z"]["values"] == {"count": 0, "bytes": "0"}

        for nth in range(PAGE):
            ask(cluster, "PUT", f"/v1/state?object=o&key=k&namespace=n{nth}", "1")
        largest, *others = listed(cluster)
        assert (largest, len(others)) == ("z", PAGE)
        first = ask(cluster, "GET", f"/v1/namespaces?limit={PAGE}")
        last = ask(cluster, "GET", f"/v1/namespaces?page={first['next']}")
        assert (len(first["namespaces"]), last["next"]) == (PAGE, None)
        assert [one["namespace"] for one in last["namespaces"]] == ["z"]


def test_a_credential_sees_only_its_namespaces(secured):
    for name in ("own", "other"):
        secured.run("state", "set", "o", "k", "1", "--namespace", name)
    client = secured.add_client("sizes", "--namespace", "own")
    monitor = secured.add_client("sizes-monitor", "--role", "monitor")
    assert {"own", "other"} <= set(listed(secured))
    assert set(listed(secured, "--credential", str(client))) == {"own"}
    assert not listed(secured, "--credential", str(monitor))


def test_everybody_is_told_of_a_withheld_lock(tmp_path, caplog):
    with run_cluster(1) as cluster:
        ask(cluster, "POST", "/v1/lock?name=nightly&ttl=12h&namespace=far")
        cluster.run("backup", str(tmp_path / "backup"))
        cluster.stop()
        shutil.rmtree(cluster.data_dir(0))
        cluster.run("restore", str(tmp_path / "backup"), "--data-dir", str(cluster.data_dir(0)))
        cluster.up()

        note = "note: lock nightly is withheld in namespace far for up to 1"
        assert wait_until(lambda: note in cluster.run("status"), note)
        [withheld] = ask(cluster, "GET", "/v1/status")["withheld"]
        assert (withheld["namespace"], withheld["locks"]) == ("far", 1)
        refusal = ask(cluster, "POST", "/v1/lock?name=nightly&ttl=1m&namespace=far")
        assert refusal["code"] == "lock-taken"
        assert "is withheld for up to 1" in refusal["cause"]
        with cluster.client(namespace="far") as client, pytest.raises(LockTaken):
            client.locks.hold("nightly", wait=0)
        assert "lock 'nightly' is withheld for up to 12 h" in caplog.text

        cluster.run("lock", "release", "--withheld", "--namespace", "far")
        assert "withheld" not in cluster.run("status")
