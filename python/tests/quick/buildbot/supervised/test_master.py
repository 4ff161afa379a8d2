"""What a master tells its supervisor, and how it follows orders."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from buildbot.config import ConfigErrors
from buildbot.config.master import MasterConfig
from buildbot.master import BuildMaster
from buildbot.process.build import Build
from twisted.application.service import Application
from twisted.internet.error import CannotListenError
from twisted.python.failure import Failure

from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.cluster import ClusterSettings
from holdfast.buildbot.core.supervision import Standing
from holdfast.buildbot.shared.database.members import Member
from holdfast.buildbot.shared.database.rows import Rows
from holdfast.buildbot.supervised import master as supervised
from holdfast.buildbot.supervisor.wire import ACTIVE, DRAINING, PULSE_S, STANDBY

from ..edges import Database, Pool, nothing, result_of

STANDING = Standing(STANDBY, False, False, False, False, False, "digest", [], False, [], {})


class Ports:
    is_open, renewals = False, 0

    def accept(self, is_open):
        self.is_open = is_open

    def renew(self):
        self.renewals += 1

    def in_use(self):
        return ["web"] * self.is_open


class Layout:
    has_lease, warnings, wait_s, look_at_twins = True, ("a change was skipped",), 0, nothing

    def __init__(self):
        self.endpoints = []

    def database_wait_s(self):
        return self.wait_s

    async def reconfigure(self, settings):
        self.endpoints.append(settings.endpoints)


class Master(BuildMaster):
    """Loads a configuration, and starts no service. ``error`` ends the next load."""

    error = None

    def __init__(self, clock, supervisor, monkeypatch):
        super().__init__(".", "master.cfg", reactor=clock)
        self.config_loader, self.db.setup = self, nothing
        self.ports, self.layout = Ports(), Layout()
        Pool(self, Database())
        monkeypatch.setattr(supervised, "Ports", lambda *_: self.ports)
        monkeypatch.setattr(Build, "startBuild", nothing)
        self.twin = supervised.Supervised(self, supervisor, Patches())

    def loadConfig(self):  # noqa: N802
        if self.error:
            raise self.error
        site = {"multiMaster": True, "buildbotNetUsageData": None}
        return MasterConfig.loadFromDict(site, "master.cfg")

    def reconfigServiceWithBuildbotConfig(self, _config):  # noqa: N802
        pass

    def configure(self):
        self.config = self.loadConfig()
        self.config.services["Holdfast"].layout = self.layout
        result_of(self.reconfigServiceWithBuildbotConfig(self.config))

    def become(self, role, **standing):
        self.twin.follow(STANDING._replace(role=role, **standing))
        self.reactor.settle()

    def result(self, work, meanwhile=nothing):
        def until(is_met):
            for _ in range(100):
                if not (is_met() or self.db.pool.run_a_call()):
                    meanwhile()
                    self.reactor.advance(1)

        return result_of(work, until)


@pytest.fixture
def starting(clock, supervisor, monkeypatch):
    return Master(clock, supervisor, monkeypatch)


@pytest.fixture
def master(starting):
    starting.configure()
    return starting


@pytest.mark.parametrize(("count", "error"), [(0, "and starts 0"), (1, "a part is missing")])
def test_unfit_installation_is_refused_before_the_start(clock, monkeypatch, count, error):
    monkeypatch.setattr(supervised.guards, "complaint", lambda _: "a part is missing")
    application = Application("site")
    for _ in range(count):
        BuildMaster(".", reactor=clock).setServiceParent(application)
    with pytest.raises(ConfigErrors, match=error):
        supervised.run(application, None)


def test_embedded_node_serves_only_a_site_without_a_cluster(master):
    def completed(**settings):
        found = master.twin.complete(ClusterSettings(**settings))
        return found.endpoints, found.namespace, found.master_name

    assert completed() == ("old:1", "default", f"{master.name}#twin-1")
    assert completed(namespace="ci", master_name="m") == ("old:1", "ci", "m#twin-1")
    assert completed(endpoints="ci:1", master_name="m") == ("ci:1", None, "m#twin-1")
    assert completed(credential="ci.pem", master_name="m") == (None, None, "m#twin-1")


def test_twins_are_judged_by_the_orders(master, supervisor):
    twin, epochs = master.twin, ["other.1-2", "lock.1-1", "lock.1-2", "lock.1-3"]
    assert not any(map(twin.has_same_lock, epochs))
    supervisor.order(started=2, living=[2], lock="lock")
    assert list(filter(twin.has_ended, epochs)) == epochs[:2]
    assert list(filter(twin.has_same_lock, epochs)) == epochs[1:]
    assert list(map(twin.is_twin, [master.name, "moved#twin-0", "other"])) == [True, True, False]


def test_only_an_active_master_accepts_and_its_heir_gets_its_ports(master, supervisor):
    master.become(STANDBY)
    assert not master.ports.is_open
    master.become(ACTIVE)
    assert master.ports.is_open
    master.become(ACTIVE, is_stopping=True)
    assert (master.ports.is_open, supervisor.report.ports) == (False, ["web"])


@pytest.mark.parametrize("role", [None, STANDBY, ACTIVE])
def test_stop_closes_the_ports_for_good_and_waits_if_they_were_open(master, clock, role):
    clock.getReaders = list
    if role:
        master.become(role)
    master.result(master.twin.finish_requests())
    master.become(ACTIVE, has_claim=True)
    assert (clock.seconds() > 0, master.ports.is_open) == (role == ACTIVE, False)


def test_log_of_the_site_has_the_lines_and_warnings_of_the_master_in_charge(master, log):
    assert not master.twin.is_main()
    for role, has_claim, is_running, is_main in [
        (STANDBY, False, True, False),
        (STANDBY, True, True, True),
        (ACTIVE, True, True, True),
        (ACTIVE, False, False, True),
        (DRAINING, False, True, True),
        (DRAINING, False, False, False),
    ]:
        master.running = is_running
        master.become(role, has_claim=has_claim)
        assert (master.twin.is_main(), log.count("was skipped")) == (is_main, role != STANDBY)


def test_start_reports_its_pulse_and_whether_it_only_waits(starting, supervisor, clock):
    def beat():
        clock.advance(PULSE_S)
        return supervisor.report.pulse, supervisor.report.is_waiting

    assert beat() == (1, False)
    starting.result(starting.db.setup())
    assert beat() == (2, True)
    starting.configure()
    assert beat() == (3, False)
    starting.layout.wait_s = 2 * PULSE_S
    assert beat() == (4, True)


def test_report_has_the_ages_of_builds_and_the_digests_of_files(starting, supervisor, tmp_path):
    (tmp_path / "master.cfg").touch()
    starting.configure()
    job = starting.botmaster.builders["job"] = SimpleNamespace(name="job")
    job.building = [
        SimpleNamespace(builder=job, number=x, buildid=x, requests=[]) for x in (2, None, 1)
    ]
    starting.become(ACTIVE)
    report = supervisor.report
    assert (report.builds, report.ages_s, report.build_count) == (["job #1", "job #2"], [0, 0], 3)
    assert report.files["master.cfg"] == "e3b0c44298fc"
    assert report.files["the loaded configuration"] == "digest"


@pytest.mark.usefixtures("master")
def test_oldest_requests_are_reported_before_their_build_starts(supervisor):
    ids, build = range(supervised.REQUESTS_MAX + 1), Build.__new__(Build)
    build.builder = SimpleNamespace(name="job")
    build.requests = [SimpleNamespace(id=one) for one in reversed(ids)]
    build.startBuild(None)
    assert supervisor.report.requests == dict.fromkeys(map(str, ids[:-1]), "job")


def test_errors_that_buildbot_only_logs_are_reported(master, supervisor):
    fatal, half = "during reconfig:", "WARNING: ClusteredService(git) is only partially active"
    for why in ("something else", fatal, half):
        master.twin.see({"why": why, "failure": Failure(ValueError(why[:6]))})
        master.twin.see({"why": why, "log_format": "a line"})
    report = supervisor.report
    assert (report.errors, report.error_code) == (["ValueError: during"], "bad-configuration")
    assert report.last_line == "a line"
    master.become(ACTIVE)
    master.twin.see({"why": fatal, "failure": Failure(CannotListenError("", 8010, OSError()))})
    master.twin.see({"log_format": "a later line"})
    report = supervisor.report
    assert report.warning_kinds[0] == "activation-failed"
    assert report.warnings[0].startswith("'git' has failed in its activation: ValueError")
    assert (report.error_code, report.last_line) == ("port-in-use", "")


def test_each_order_is_followed_once_between_start_and_stop(master, supervisor, clock):
    def done():
        clock.wait(PULSE_S)
        return master.layout.endpoints, supervisor.report.updates, master.ports.renewals

    supervisor.order(endpoint="new:1", reconfig=1, renewals=1)
    assert done() == ([], 0, 0)
    master.become(ACTIVE)
    assert done() == (["new:1"], 1, 1)
    supervisor.order(started=3)
    assert done() == (["new:1"], 1, 1)
    master.become(ACTIVE, is_stopping=True)
    supervisor.order(endpoint="newer:1", reconfig=2, renewals=2)
    assert done() == (["new:1"], 1, 1)


def test_new_endpoint_waits_for_a_reconfiguration_and_other_orders_do_not(
    master, supervisor, clock
):
    master.initLock.acquire()
    supervisor.order(endpoint="new:1", renewals=1)
    master.become(ACTIVE)
    assert (master.layout.endpoints, master.ports.renewals) == ([], 1)
    master.initLock.release()
    clock.wait(PULSE_S)
    assert master.layout.endpoints == ["new:1"]


@pytest.mark.parametrize(
    ("role", "errors", "updates"),
    [(ACTIVE, ["typo"], 0), (DRAINING, [], 1), (DRAINING, ["typo"], 1)],
)
def test_outcome_of_a_reconfiguration_is_reported(master, supervisor, role, errors, updates):
    master.error = ConfigErrors(errors) if errors else None
    supervisor.order(reconfig=5)
    master.become(role)
    report = supervisor.report
    assert (report.reconfig, report.errors, report.updates) == (5, errors, updates)


@pytest.mark.parametrize(
    ("orders", "error"),
    [({"database": "sqlite://:/other"}, "another database"), ({"is_trial": True}, "in memory")],
)
def test_wrong_database_is_refused(master, supervisor, monkeypatch, orders, error):
    monkeypatch.setattr(supervised, "os", SimpleNamespace(_exit=nothing))
    supervisor.order(**orders)
    with pytest.raises(ConfigErrors, match=error):
        master.result(master.db.setup())


@pytest.mark.parametrize("case", ["namesake", "silent", "elsewhere", "ended", "not first"])
def test_first_master_refuses_to_start_only_beside_a_living_namesake(master, supervisor, case):
    rows, home = master.result(Rows.named(master, "members")), master.name * (case != "elsewhere")

    def beat(nth):
        member = Member(None if case == "ended" else "e", 9, "m", 5, 5, beat=nth, home=home)
        with master.db.pool.engine.begin() as conn:
            rows.put(conn, "9", member.text)

    beat(0)
    supervisor.order(is_first=case != "not first")
    setting_up = master.db.setup().addErrback(lambda why: why.trap(ConfigErrors))
    outcome = master.result(setting_up, lambda: beat(int(case != "silent")))
    assert (outcome is ConfigErrors) == (case == "namesake")
    assert (master.reactor.seconds() > 0) == (case in ("namesake", "silent"))


def test_unchanged_standing_starts_no_round(master):
    rounds = []
    master.layout.look_at_twins = lambda: rounds.append(1)
    master.become(ACTIVE), master.become(ACTIVE)
    assert rounds == [1]
