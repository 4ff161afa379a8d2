"""The shipped alerts fire and end in a real Prometheus, on real masters of both layouts."""

# guarantee: consistent-site-status

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import time
import urllib.error
import urllib.request

import pytest

from holdfast.buildbot import admin
from tests.support.buildbot.masters import Pair, holdfast
from tests.support.checkout import ROOT
from tests.support.cluster import wait_until
from tests.support.ports import reserved
from tests.support.scale import HANG

OWN_SOURCE = """
from twisted.internet import defer
from holdfast.buildbot.polling import poll_times
from tests.support.buildbot.stamped import StampedPoller

class Gated(StampedPoller):
    gate = defer.DeferredLock()

    def poll(self):
        return self.gate.run(lambda: None)

poll_times.LIMIT_S = 2
BuildmasterConfig['change_source'] = [Gated(name='own', pollInterval=1)]
"""
STALL = """
    from holdfast.buildbot.core import stalls

    stalls.STALLED_S = stalls.CHECK_S
    checks = master.service_manager.namedServices['Holdfast'].layout.stalls.loop
    checks.period = 0.5
    checks.wake()
    await master.scheduler_manager.namedServices['s']._change_consumption_lock.acquire()
    await master.data.updates.addChange(author='a', comments='')
"""
END_STALL = "master.scheduler_manager.namedServices['s']._change_consumption_lock.release()"
GATE = "master.change_svc.namedServices['own'].gate"
FUSSY = """[schedulers.AnyBranchScheduler(
    name="fussy", builderNames=["quick"], fileIsImportant=lambda change: change.files[0]
)]"""


def get(url):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{url}", None, HANG) as answer:
        return answer.read().decode()


@pytest.fixture(scope="module")
def prometheus(cluster, tmp_path_factory):
    """The address of a Prometheus whose alerts wait for only a second."""
    path = tmp_path_factory.mktemp("prometheus")
    rules = (ROOT / "docs/deploy/alerts.yml").read_text()
    (path / "alerts.yml").write_text(re.sub(r"(?m)^( +for:) .*", r"\1 1s", rules))
    job = {"job_name": "holdfast", "static_configs": [{"targets": list(cluster.endpoints)}]}
    every = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    config = {"global": every, "rule_files": ["alerts.yml"], "scrape_configs": [job]}
    (path / "prometheus.yml").write_text(json.dumps(config))
    with reserved([0]) as [port], contextlib.ExitStack() as stack:
        address = f"127.0.0.1:{port}"
        command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
        process = subprocess.Popen([*command, f"--web.listen-address={address}"], cwd=path)
        stack.callback(stack.enter_context(process).kill)

        def has_scraped():
            with contextlib.suppress(OSError):
                return "instance" in get(f"{address}/api/v1/query?query=holdfast_ready")

        wait_until(has_scraped, "Prometheus scrapes nothing")
        yield address


class Operator:
    """Watches the site in one namespace."""

    def __init__(self, prometheus, cluster, namespace):
        self.prometheus, self.cluster, self.namespace = prometheus, cluster, namespace

    def run(self, *arguments):
        return self.cluster.run(*arguments, "--namespace", self.namespace)

    def get(self, path, query=""):
        return get(f"{self.cluster.endpoints[0]}/{path}?namespace={self.namespace}{query}")

    def site(self):
        [site] = json.loads(self.get("v1/status"))["buildbot"]["sites"]
        return site

    def firing(self):
        time.sleep(0.2)
        return {
            alert["labels"]["alertname"].removeprefix("HoldfastBuildbot")
            for alert in json.loads(get(f"{self.prometheus}/api/v1/alerts"))["data"]["alerts"]
            if alert["state"] == "firing" and alert["labels"].get("namespace") == self.namespace
        }

    def expects(self, *alerts):
        wait_until(
            lambda: self.firing() == set(alerts),
            lambda: f"{self.firing()} instead of {alerts}: {self.run('status')}",
        )

    def counts(self, owned):
        """Checks that all surfaces agree on whether the only change source is owned."""
        # A master may claim the source before it has stored the record that adds it to the site.
        metric = rf'changesources_owned{{namespace="{self.namespace}",site="\w+"}} {owned}\n'
        wait_until(lambda: re.search(metric, self.get("metrics")), lambda: self.run("status"))
        for said in (lambda: self.run("status"), lambda: self.get("")):
            wait_until(lambda said=said: f"{owned} of 1 owned" in said(), said)
        assert self.site()["changesources_unowned"] == ([] if owned else ["own"])


def lose_both(operator, first, second, forget):
    """Only ``first`` has the change source. ``forget`` retires a master by its name."""
    operator.counts(owned=1)
    operator.expects()
    assert first.ask(f"await {GATE}.acquire()") is None
    operator.expects("PollOverdue")
    assert first.ask(f"{GATE}.release()") is None
    operator.expects()

    first.kill()
    operator.expects("NoSpare", "Unowned")
    operator.counts(owned=0)
    [name] = operator.site()["masters_down"]
    forget(name)
    operator.expects("NoSpare")
    assert operator.site()["masters_down"] == []

    second.stop()
    operator.expects("NoMaster")
    assert operator.run("status").startswith("Healthy")
    operator.run("master", "forget", "--down")
    operator.expects()


def test_masters_with_a_database_each(site, cluster, prometheus):
    operator = Operator(prometheus, cluster, "alerts")
    pair = Pair(
        site.master("alerts-a", holdfast(cluster, "alerts", ["own"]) + OWN_SOURCE),
        site.master("alerts-b", holdfast(cluster, "alerts", [])),
    )
    try:
        first, _ = pair.start().masters
        assert first.ask(STALL) is None
        operator.expects("Stalled")
        for said in (operator.run("status"), operator.get(""), first.log()):
            assert "stalled scheduler: a change waits" in said
        assert first.ask(END_STALL) is None
        lose_both(operator, *pair.masters, lambda name: operator.run("master", "forget", name))
    finally:
        pair.stop()


def test_masters_on_one_database(new_farm, cluster, prometheus):
    with new_farm(a={"more": FUSSY}, b={}) as farm:
        operator, (first, second) = Operator(prometheus, cluster, farm.namespace), farm.hosts
        url = farm.server.buildbot_url(farm.database)
        first.configure(OWN_SOURCE, base=(first.path / "master.cfg").read_text())
        farm.start()
        first.hook("no files", "nobody's")
        operator.expects("SkippedChange")
        assert admin.main(["dismiss", url, "--all"]) == 0

        with pytest.raises(urllib.error.HTTPError, match="503") as refused:
            operator.get("v1/holder", "&changesource=own&master=a")
        with refused.value as answer:
            assert "shared database" in json.load(answer)["cause"]

        def forget(name):
            farm.wait(lambda: operator.site()["schedulers_unowned"] == ["fussy"], "the rest moves")
            farm.wait(lambda: admin.main(["forget", url, name]) == 0, "its builds are taken over")

        lose_both(operator, first, second, forget)
