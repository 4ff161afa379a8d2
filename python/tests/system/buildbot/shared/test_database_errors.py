"""An error of the database loses no change, and a skipped change can be scheduled again."""

# guarantee: changes-are-scheduled-once

from __future__ import annotations

import json
import math
import urllib.error

import pytest
import sqlalchemy as sa

from holdfast.buildbot import admin
from holdfast.buildbot.core.outage import Outage, cause_of, outage_of
from holdfast.buildbot.shared.database.dialects import driver_warning
from holdfast.buildbot.shared.database.fence import Interrupted
from holdfast.buildbot.shared.database.scope import Scope
from holdfast.buildbot.shared.database.skipped import ERROR_CHARACTERS_MAX, Skip
from holdfast.buildbot.shared.database.transactions import patience_s
from holdfast.buildbot.shared.services.scheduler import ATTEMPTS

from . import troubles
from .farm import SUCCESS, Farm

FUSSY = """[schedulers.AnyBranchScheduler(
    name="fussy", builderNames=["quick"], change_filter=util.ChangeFilter(project="twice"),
    fileIsImportant=lambda change: change.files[0],
)]"""


@pytest.fixture(scope="module")
def farm(site, postgresql, cluster, repository, tmp_path_factory):
    options = {"repository": str(repository.path), "poll_interval": 3600, "more": FUSSY}
    with Farm(site, tmp_path_factory.mktemp("farm"), postgresql, cluster, a=options) as farm:
        troubles.use_own_role(farm)
        farm.start()
        farm.wait(lambda: farm.hosts[0].stamps("end"), "the first poll")
        yield farm


@pytest.fixture
def master(farm):
    return farm.hosts[0]


def wait_for_failures(farm, statement):
    """Waits until a statement has failed more often than a scheduler may."""

    def failures():
        return (farm.server.directory / "server.log").read_text().count(f"STATEMENT:  {statement}")

    before = failures()
    farm.wait(lambda: failures() > before + ATTEMPTS, f"{statement} is repeated")


def run_admin(farm, verb, *arguments):
    return admin.main([verb, farm.server.buildbot_url(farm.database), *arguments])


def skipped(farm):
    query = "SELECT value_json FROM object_state JOIN objects o ON id = objectid WHERE o.name = :o"
    return sorted(Skip.parse(text).scheduler for text in farm.column(query, o="skipped"))


@pytest.mark.parametrize("driver", ["psycopg2", "pg8000"])
def test_only_errors_about_the_data_are_final(postgresql, driver):
    url = postgresql.url("postgres").replace("psycopg2", driver)
    engine = sa.create_engine(url, poolclass=sa.NullPool)
    for code, expected in {
        "query_canceled": Outage.TIME_OUT,
        "lock_not_available": Outage.TIME_OUT,
        "cannot_connect_now": Outage.UNREACHABLE,
        "read_only_sql_transaction": Outage.READ_ONLY,
        "insufficient_privilege": Outage.DENIED,
        "deadlock_detected": Outage.CONFLICT,
        "disk_full": Outage.OTHER,
        "undefined_table": Outage.OTHER,
        "ZZ999": Outage.OTHER,
        "unique_violation": None,
        "string_data_right_truncation": None,
    }.items():
        with engine.connect() as conn, pytest.raises(sa.exc.DBAPIError) as raised:
            conn.exec_driver_sql(f"DO $$ BEGIN RAISE 'no' USING ERRCODE = '{code}'; END $$")
        assert outage_of(raised.value) is expected, code
        assert cause_of(raised.value).endswith(": no")
    assert driver_warning(engine.driver) is None


def test_unknown_driver_gets_a_warning():
    assert "'pyodbc' is not tested" in driver_warning("pyodbc")


def test_only_schedulers_and_polls_wait_without_a_limit():
    for outage, is_write, seconds in [
        (Outage.UNREACHABLE, False, 86_400),
        (Outage.OTHER, True, 86_400),
        (Outage.TIME_OUT, True, 600),
        (Outage.DENIED, False, 600),
        (Outage.OTHER, False, 0),
    ]:
        failed = Interrupted(OSError(), outage, is_write=is_write)
        assert patience_s(Scope(), failed) == seconds
        assert patience_s(Scope(is_patient=True), failed) == math.inf


def test_long_error_is_cut_to_fit_in_a_row():
    longest = "e" * ERROR_CHARACTERS_MAX
    for error in (longest, longest + "e"):
        assert Skip.parse(Skip(False, "all", error, ()).text).error == longest


def test_scheduler_waits_out_time_outs_and_a_page_does_not(farm, master):
    with troubles.lock_timeout(farm, "buildrequests", 0.1):
        master.hook("locked", "quick")
        wait_for_failures(farm, "INSERT INTO buildrequests")
        with pytest.raises(urllib.error.HTTPError, match="500"):
            master.request("api/v2/buildrequests")
    farm.wait(lambda: farm.results("locked") == [SUCCESS], "it is built")
    assert "(attempt " not in master.log()


def test_poll_waits_for_a_lost_right(farm, master, repository):
    added = repository.commit(2)
    with troubles.lost_right(farm, "change_files"):
        master.ask("master.change_svc.namedServices['git'].force()")
        wait_for_failures(farm, "INSERT INTO change_files")
    farm.wait(lambda: farm.scheduled("all") == added, "both are scheduled")


def test_more_waiting_calls_than_threads_stop_no_build(farm, master):
    with troubles.lost_right(farm, "tags", "INSERT"):
        master.ask("""
        import sqlalchemy as sa

        def add(conn, name):
            # As Buildbot does, to ignore a lost race.
            try:
                conn.execute(master.db.model.tags.insert(), {"name": name, "name_hash": name})
                conn.commit()
            except sa.exc.ProgrammingError:
                conn.rollback()

        assert master.db.pool.engine.optimal_thread_pool_size < 40
        for nth in range(40):
            master.db.pool.do(add, str(nth))
        """)
        master.hook("beside", "quick")
        farm.wait(lambda: farm.results("beside") == [SUCCESS], "it is built")
    farm.wait(lambda: len(farm.sql("SELECT id FROM tags")) == 40, "all calls succeed")


def test_skipped_change_is_shown_and_scheduled_again(farm, master, capsys):
    def shown():
        status = farm.cluster.run("status", "--namespace", farm.namespace, "--output", "json")
        return (json.loads(status)["buildbot"] or {}).get("skipped_changes")

    master.ask(r"""
    twice = master.scheduler_manager.namedServices["twice"]
    add, master.is_fixed = twice.addBuildsetForChanges, False

    def add_only_the_first(reason, **more):
        assert reason == "first" or master.is_fixed, "a bug\x1b[2J"
        return add(reason=reason, **more)

    twice.addBuildsetForChanges = add_only_the_first
    """)
    master.hook("half", "twice")
    [id_] = map(str, farm.column("SELECT changeid FROM changes WHERE revision = 'half'"))
    farm.wait(lambda: skipped(farm) == ["fussy", "twice"], "both skip it")
    assert master.log().count(f"while 'twice' handled changes/{id_}") == 1
    farm.wait(lambda: shown() == 2, "the status shows it")
    assert run_admin(farm, "skipped") == 0
    assert r"twice      skipped  AssertionError: a bug\x1b[2J" in capsys.readouterr().out
    assert run_admin(farm, "dismiss", id_, "999") == 1
    assert "no scheduler has skipped changes/999" in capsys.readouterr().err

    master.ask("master.is_fixed = True")
    assert run_admin(farm, "retry", id_, "--scheduler", "twice") == 0
    farm.wait(lambda: skipped(farm) == ["fussy"], "it is scheduled")
    assert farm.scheduled("twice") == ["half", "half"]
    assert run_admin(farm, "dismiss", "--all") == 0
    farm.wait(lambda: shown() == 0, "the warning ends")


@pytest.mark.full
def test_skipped_buildset_reaches_its_dependent_again(farm, master):
    master.ask("""
    after = master.scheduler_manager.namedServices["after"]
    master.add, after.addBuildsetForSourceStamps = after.addBuildsetForSourceStamps, None
    """)
    master.hook("upstream", "chain")
    farm.wait(lambda: "after" in skipped(farm), "it is skipped")
    master.ask("""
    master.scheduler_manager.namedServices["after"].addBuildsetForSourceStamps = master.add
    """)
    assert run_admin(farm, "retry", "--all") == 0
    farm.wait(lambda: farm.scheduled("after") == ["upstream"], "it is scheduled")


def test_poll_that_a_stop_gives_up_stores_no_progress(farm, master, repository):
    progress = "SELECT value_json FROM object_state WHERE name = 'lastRev'"
    farm.wait(lambda: repository.revisions[-1] in farm.column(progress)[0], "the last poll ends")
    before = farm.column(progress)
    repository.commit()
    with troubles.lost_right(farm, "change_files"):
        master.ask("from holdfast.buildbot.shared import layout; layout.STOP_S = 0")
        master.ask("master.change_svc.namedServices['git'].force()")
        wait_for_failures(farm, "INSERT INTO change_files")
        master.stop()
    assert farm.column(progress) == before
