"""Two masters that share a poller stay two sites: their logins are apart, their builds in order."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json

import pytest
from buildbot.process.results import SKIPPED

from tests.support.buildbot.masters import Pair, git_source, holdfast, now
from tests.support.cluster import wait_until
from tests.support.scale import HANG

SITE = """
from pathlib import Path
from buildbot.process.buildstep import BuildStep
from buildbot.util import asyncSleep
from twisted.internet import defer

home = Path(basedir)

class Deploy(BuildStep):
    name = 'deploy'

    @defer.inlineCallbacks
    def run(self):
        while (home / 'hold').exists() and not self.stopped:
            yield asyncSleep(0.1)
        with open({ran!r}, 'a') as file:
            print(self.getProperty('buildername'), self.getProperty('revision'), file=file)
        return 0

c['workers'] = [worker.LocalWorker('w')]
c['builders'] = [
    util.BuilderConfig(
        name, workernames=['w'], factory=util.BuildFactory([Deploy()]), collapseRequests=rule
    )
    for name, rule in [('latest', None), ('each', False)]
]
c['builders'].append(util.BuilderConfig('forced', workernames=['w'], factory=util.BuildFactory()))
c['schedulers'] = [
    schedulers.AnyBranchScheduler(name='s', builderNames=['latest', 'each']),
    schedulers.ForceScheduler(name='force', builderNames=['forced']),
]
c['www'] = dict(
    port='tcp:0:interface=127.0.0.1',
    auth=util.UserPasswordAuth(dict(admin=home.name)),
    authz=util.Authz(
        allowRules=[util.AnyControlEndpointMatcher(role='admin')],
        roleMatchers=[util.RolesFromUsername(roles=['admin'], usernames=['admin'])],
    ),
)
"""
PORT = "return master.www.port_service._waitingForPort.result.getHost().port"


@pytest.fixture(scope="module")
def ran(tmp_path_factory):
    path = tmp_path_factory.mktemp("independent") / "ran"
    path.touch()
    return path


@pytest.fixture(scope="module")
def pair(site, cluster, repository, ran):
    config = holdfast(cluster, "independent") + git_source(repository) + SITE.format(ran=str(ran))
    both = Pair(*(site.master(f"independent-{name}", config) for name in "ab"))
    try:
        yield both.start()
    finally:
        both.stop()


def request(master, method, path, body=None, **headers):
    connection = http.client.HTTPConnection("127.0.0.1", master.ask(PORT), HANG)
    with contextlib.closing(connection):
        connection.request(method, path, body, {"Content-Type": "application/json", **headers})
        return connection.getresponse()


def test_login_is_valid_only_on_its_own_master(pair):
    a, b = pair.masters
    password = base64.b64encode(f"admin:{a.path.name}".encode()).decode()
    login = request(a, "GET", "/auth/login", Authorization=f"Basic {password}")
    cookie = login.headers.get_all("Set-Cookie")[-1].partition(";")[0]
    force = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "force", "params": {}})
    path = "/api/v2/forceschedulers/force"
    assert [request(one, "POST", path, force, Cookie=cookie).status for one in (a, b)] == [200, 403]


# guarantee: old-commits-do-not-run-last
def test_old_commit_does_not_run_last_when_its_master_returns(pair, repository, ran):
    def built(builder):
        lines = map(str.split, ran.read_text().splitlines())
        return [revision for name, revision in lines if name == builder]

    def count(master, condition):
        return master.sql(f"select count(*) from {condition}")[0][0]

    pair.wait_poll(pair.wait_poll(0))
    first, second = pair.owner()
    (first.path / "hold").touch()
    [old] = repository.commit()
    wait_until(
        lambda: count(first, "steps where name = 'deploy' and results is null") == 2, first.log
    )
    pair.wait_poll(now())
    first.kill()
    [new] = repository.commit()
    wait_until(lambda: new in built("latest") and new in built("each"), second.log)
    wait_until(lambda: not count(second, "buildsets where not complete"), second.log)

    (first.path / "hold").unlink()
    first.start().wait_running()
    wait_until(lambda: not count(first, "buildsets where not complete"), first.log)
    assert (built("latest"), built("each")) == ([new], [new, old, new])
    assert count(first, f"buildrequests where results = {SKIPPED}") == 1
    assert "[holdfast] while" not in first.log() + second.log()


# guarantee: checked-input
def test_checkconfig_refuses_a_url_as_an_endpoint(site):
    master = site.master("url", "c['services'].append(util.Holdfast('http://127.0.0.1:7480'))")
    with pytest.raises(AssertionError, match=r"'http://127\.0\.0\.1:7480' is not 'host:port'"):
        site.run("checkconfig", str(master.path))
