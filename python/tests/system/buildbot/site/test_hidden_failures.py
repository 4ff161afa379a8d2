"""Each failure that users do not see fails ``check``, and fires its alert in Prometheus."""

# guarantee: site-stays-redundant

from __future__ import annotations

import contextlib
import json
import re
import subprocess

import pytest

from tests.support.scale import report

from .machines import wait
from .rig import WORKERS, request

pytestmark = pytest.mark.full

BACKUPS = "/var/backups/holdfast-site"


@pytest.fixture(scope="module")
def rig(machines, tmp_path_factory):
    machines.start_stock_master()
    machines.move_to_three_machines()
    with prometheus(machines, tmp_path_factory.mktemp("prometheus")):
        yield machines


@contextlib.contextmanager
def prometheus(rig, path):
    """Runs the shipped jobs and rules, whose alerts wait for only a second."""
    for machine in rig.machines:
        machine.run("systemctl start prometheus-node-exporter")
    rules = rig.machines[0].run("cat /usr/share/holdfast/site-alerts.yml")
    (path / "site-alerts.yml").write_text(re.sub(r"(?m)^( +for:) .*", r"\1 1s", rules))
    jobs = rig.machines[0].run("holdfast-site prometheus")
    every = "global: {scrape_interval: 5s, evaluation_interval: 2s}\n"
    (path / "prometheus.yml").write_text(every + jobs)
    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
    with subprocess.Popen([*command, "--web.listen-address=127.0.0.1:9090"], cwd=path) as process:
        try:
            yield
        finally:
            process.kill()


def firing(rig):
    """Does not wait for the machines' timers."""
    for machine in rig.machines:
        machine.run("systemctl start holdfast-site-check")
    alerts = json.loads(wait(lambda: request("127.0.0.1", 9090, "/api/v1/alerts"), "Prometheus"))
    labels = [one["labels"] for one in alerts["data"]["alerts"] if one["state"] == "firing"]
    return {" ".join([one["alertname"][12:], one.get("check", "")]).strip() for one in labels}


@contextlib.contextmanager
def failed_replica(rig):
    [replica] = rig.in_role("async")
    replica.run(
        "systemctl stop patroni; echo 1 >>/var/lib/postgresql/buildbot/postgresql.base.conf"
    )
    replica.run("systemctl start patroni")
    yield f"the replica on {replica} does not follow", {"ReplicaFailed", "AtRisk database"}
    replica.run(re.search(r"run (\S+patronictl .*)", rig.check()[1])[1] + " --force")


@contextlib.contextmanager
def dead_keepalived(rig):
    others = [one for one in rig.machines if one is not rig.addressee()]
    for machine in others:
        machine.run("systemctl stop keepalived")
    yield f"keepalived on {others[1]} is stopped", {"AddressAtRisk"}
    for machine in others:
        machine.run("holdfast-site up")


@contextlib.contextmanager
def no_workers(rig):
    each = (
        f"for one in {' '.join(WORKERS)}; do /opt/buildbot/bin/buildbot-worker %s /srv/$one; done"
    )
    rig.old.run(each % "stop")
    yield "0 workers are connected", {"NoWorkers"}
    rig.old.run(each % "start")


@contextlib.contextmanager
def master_down(rig):
    standby = next(one for one in rig.machines if one is not rig.active())
    standby.run("systemctl stop buildbot@master")
    yield f"the master on {standby} does not answer", {"MasterDown", "AtRisk master"}
    standby.run("holdfast-site up")


@contextlib.contextmanager
def no_builds(rig):
    assert rig.hook("stuck", "never")
    wait(lambda: rig.sql("SELECT 1 FROM buildrequests WHERE complete = 0"), "a request waits")
    assert rig.check()[0] == 0
    rig.sql("UPDATE buildrequests SET submitted_at = submitted_at - 660")
    rig.sql("UPDATE builds SET complete_at = complete_at - 660")
    yield "no build has run for", {"NoBuilds"}
    rig.sql("UPDATE buildrequests SET complete = 1")


@contextlib.contextmanager
def old_backup(rig):
    for machine in rig.machines:
        machine.run(f"cd {BACKUPS}; for one in *; do mv $one 2020${{one:4}}; done")
    yield "the newest backup is", {"BackupOld"}
    rig.machines[1].run("holdfast-site backup")


@contextlib.contextmanager
def old_proxy_process(rig):
    machine = rig.addressee()
    machine.run("systemctl reload haproxy")
    yield f"an old proxy process on {machine}", {"AtRisk proxy"}
    machine.run("holdfast-site up --cut-builds")


@contextlib.contextmanager
def no_exporter(rig):
    rig.machines[2].run("systemctl stop prometheus-node-exporter holdfast-site-check.timer")
    yield "holdfast-site-check.timer on ci-3 is stopped", {"NotChecked", "AtRisk machine"}
    rig.machines[2].run("systemctl start prometheus-node-exporter; holdfast-site up")


FAILURES = [
    *(failed_replica, dead_keepalived, no_workers, master_down),
    *(no_builds, old_backup, old_proxy_process, no_exporter),
]


@pytest.mark.parametrize("failure", FAILURES)
def test_hidden_failure_shows(rig, failure):
    rig.wait_for_yes()
    wait(lambda: not firing(rig), "no alert fires")
    with failure(rig) as (said, alerts):
        wait(lambda: firing(rig) == alerts, f"{alerts} fire")
        for machine in rig.machines:
            code, answer = rig.check(machine)
            assert (code, said in answer) == (1, True), answer
    rig.wait_for_yes()
    name = failure.__name__.replace("_", " ")
    report(f"site check, {name}", f"{len(alerts)} alerts fire: {', '.join(sorted(alerts))}")
