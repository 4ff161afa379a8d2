"""A resumed build equals an undisturbed one. In doubt it starts over, and says why.

One kill interrupts a build of each case. The master has no standby, and returns.
"""

# guarantee: resumed-builds-match

from __future__ import annotations

import contextlib
import re
import shutil
import signal
import subprocess
import sys

import pytest
from buildbot.process.results import FAILURE, WARNINGS

from holdfast.buildbot.shared.retries import returns, workers
from tests.support.buildbot.masters import Repository
from tests.support.scale import HANG, NEVER, scale

from .farm import BUILDBOTS_RACE, RETRY, SUCCESS, WORKER
from .resuming import SECRET, notice, prepare, properties, ran, steps_of

AT_FULL_SIZE = {
    "failed": "the step 'shell' ended with failure",
    "added": "the step 'do' added or removed steps",
    "huge": "bytes; the limit is 1,000,000",
    "tuple": "the property 'p' cannot be stored as JSON",
    "memory": "a step kept 'found' in the master's memory",
    "number": "both finished and remaining steps use the build's number",
    "outside": "may have used the directory since",
    "local": "the interrupted command may still run",
    "latent": "the worker is latent",
}
"""In CI, only ``quick/buildbot/shared/test_resume.py`` has these cases."""
UNSAFE = {
    **scale(AT_FULL_SIZE, {}),
    "strict": "If it gives the same result when it runs again, add 'two' to repeatable=[…]",
    "older": "an earlier release of Holdfast has recorded it",
    "unrecorded": "the step 'two' ended with failure",
    "changed": "step 3 of the factory and the variable 'version' have changed",
    "property": "the property 'flags' has changed",
    "secret": "the property 'p' contains a secret",
    "stamps": "a step changed the build's source stamps or workdir",
    "emptied": "'one' is gone from the directory 'build'",
    "replaced": "the directory 'build' was removed or replaced",
    "used": "used #2 may have used the directory since",
    "locked": "key #1 may have held the lock 'database' since",
    "flashed": "reflash #1 may have held the lock 'board' since",
    "gone": "it ran on another worker",
}
WARNED = {"warned": SUCCESS, "red": FAILURE, **scale({"orange": WARNINGS}, {})}
KILLED = [*UNSAFE, *WARNED, "rich", "queue", "marked", "curious"]
LATE = ["used", "locked", "flashed", *scale(["outside"], [])]
"""Their retries are held back until another build has come between."""
LOSING = ["lost", "cut", "overtaken", "waiting", "unknown", "pidfile", "away"]
NAMES = [*KILLED, *LOSING, "plain", "tidy", "key", "reflash", "pause", "wide"]
RECORDS = (
    "SELECT value_json FROM object_state JOIN objects o ON id = objectid AND o.name = 'progress'"
)
UNCONFIRMED_START = re.compile(r"BuildStep\.failed.*\n.*\n(?:\t .*\n)+\t\S+\.PBConnectionLost")
"""Buildbot logs this if a worker dies before it has confirmed the start of a command."""


def start_worker(farm, name, nth=0):
    (farm.path / name).mkdir(exist_ok=True)
    arguments = [name, str(farm.hosts[nth].ports[0]), farm.path / name]
    process = subprocess.Popen([sys.executable, "-c", WORKER, *arguments])
    farm.owned.callback(process.wait)
    farm.owned.callback(process.kill)
    return process


@contextlib.contextmanager
def inside_step_two(farm, names):
    with contextlib.ExitStack() as held:
        for name in names:
            held.enter_context(farm.holding(f"{name}-two"))
            farm.hosts[0].hook(name, name)
        for name in names:
            farm.wait(lambda name=name: "two" in ran(farm, name), f"{name} is in its step")
        yield


def write_head_of_0_4_0(farm, buildid):
    [request] = farm.column("SELECT buildrequestid FROM builds WHERE id = :id", id=buildid)
    head = f'{{"version": 1, "build": {buildid}, "obstacle": null}}'
    change = "UPDATE object_state SET value_json = :head WHERE name = :name"
    farm.sql(change, head=head, name=f"head/{request}")


def retry_of(farm, name, result=SUCCESS):
    farm.wait(lambda: farm.results(name)[-1] not in (None, RETRY), f"{name} ends")
    assert farm.results(name)[-2:] == [RETRY, result]
    return farm.builds(name)[-1][0]


@pytest.fixture(scope="module")
def farm(new_farm):
    with new_farm(a={"has_reporter": False}) as farm:
        [host] = farm.hosts
        Repository(farm.path / "repository")
        prepare(farm, NAMES, build_grace=15)
        farm.start()
        for letter in "bde":
            start_worker(farm, f"worker-{letter}")
        leaving = start_worker(farm, "worker-c")
        (farm.path / "hold-rich-three").touch()
        with inside_step_two(farm, KILLED):
            host.hook("queue-rival", "queue")
            host.hook("used-rival", "used")
            host.hook("key", "key")
            host.hook("reflash", "reflash")
            host.kill()
            leaving.kill()
        assert SECRET not in "".join(farm.column(RECORDS))
        assert max(map(len, farm.column(RECORDS))) <= 60_000

        # As if the master had died between the end of this step and its record.
        failing = "UPDATE steps SET results = 2 WHERE name = 'two' AND buildid = :id"
        farm.sql(failing, id=farm.builds("unrecorded")[0][0])
        write_head_of_0_4_0(farm, farm.builds("older")[0][0])
        home = host.path / "worker"
        (home / "emptied/build/one").unlink()
        shutil.copytree((home / "replaced/build").rename(home / "old"), home / "replaced/build")
        host.write_config(resuming={"names": NAMES, "version": 2})
        with contextlib.ExitStack() as held:
            for name in LATE:
                held.enter_context(farm.holding(name))
            with farm.holding("reservations"):
                farm.start()
            for name in sorted(set(KILLED) - {*LATE, "gone"}):
                # All the others may start first.
                what = f"{name} is retried"
                farm.wait(lambda name=name: len(farm.builds(name)) > 1, what, 3 * HANG)
            host.ask(f"import {returns.__name__} as r; r.WAIT_MIN_S = {returns.WAIT_MIN_S}")
            farm.wait(lambda: len(farm.builds("gone")) > 1, "another worker takes the retry")
            for name in sorted(set(KILLED) - {*LATE, "rich"}):
                farm.wait(lambda name=name: None not in farm.results(name), f"{name} has ended")
            farm.wait(lambda: farm.results("used-rival") == [SUCCESS], "the reservation ends")
            farm.wait(lambda: farm.results("key") == [SUCCESS], "another build has had the lock")
            farm.wait(lambda: farm.results("reflash") == [SUCCESS], "the board has another image")
        host.ask("master.botmaster.maybeStartBuildsForAllBuilders()")
        yield farm


@pytest.mark.parametrize("name", UNSAFE)
def test_unsafe_case_starts_over_and_says_why(farm, name):
    result = {"failed": FAILURE, "strict": FAILURE}.get(name, SUCCESS)
    said = notice(farm, retry_of(farm, name, result))
    assert said.startswith("starts over instead of resuming #1: ")
    assert said.endswith(UNSAFE[name])
    assert ran(farm, name)[-4:] == ["one", "two"] * 2


@pytest.mark.parametrize(("name", "result"), WARNED.items())
def test_warning_of_a_finished_step_counts_as_in_an_undisturbed_build(farm, name, result):
    buildid = retry_of(farm, name, result)
    assert notice(farm, buildid) == "resumes #1 after step 2"
    assert steps_of(farm, buildid)["compile"][0] == "skipped: ended with warnings in #1"
    shown = "SELECT results FROM steps WHERE buildid = :id AND name = 'compile'"
    assert farm.column(shown, id=buildid) == [WARNINGS]
    farm.hosts[0].hook(f"{name}-model", name)
    farm.wait(lambda: farm.results(f"{name}-model") == [result], "the model is built")
    assert properties(farm, buildid) == properties(farm, farm.builds(f"{name}-model")[0][0])


def test_renderer_that_reads_the_whole_configuration_does_not_compare_it(farm):
    assert notice(farm, retry_of(farm, "curious")) == "resumes #1 after step 1"


def test_step_that_the_site_has_marked_is_repeated_alone(farm):
    buildid = retry_of(farm, "marked")
    assert notice(farm, buildid) == "resumes #1 after step 1"
    # This is the danger: its first run had warned.
    assert properties(farm, buildid)["warnings-count"][0] == 0


def test_waiting_request_does_not_take_the_directory(farm):
    assert notice(farm, retry_of(farm, "queue")) == "resumes #1 after step 1"
    farm.wait(lambda: farm.results("queue-rival") == [SUCCESS], "the other request is built")
    assert ran(farm, "queue") == ["one", "two", "two", "one", "two"]


@pytest.fixture(scope="module")
def stopped(farm):
    """The master has also stopped by SIGTERM, which has interrupted ``rich`` a second time."""
    [host] = farm.hosts
    farm.wait(lambda: "three" in ran(farm, "rich"), "the retry goes on")
    with inside_step_two(farm, ["plain", "tidy"]):
        host.stop()
    (farm.path / "hold-rich-three").unlink()
    with farm.holding("reservations"):
        farm.start()
    return farm


def test_stop_resumes_unless_the_build_has_tidied_up(stopped):
    assert notice(stopped, retry_of(stopped, "plain")) == "resumes #1 after step 1"
    assert "its steps with alwaysRun ran" in notice(stopped, retry_of(stopped, "tidy"))


def test_build_that_is_resumed_twice_equals_an_undisturbed_one(stopped):
    farm, [host] = stopped, stopped.hosts
    buildid = retry_of(farm, "rich")
    assert notice(farm, buildid) == "resumes #2 after step 5"
    assert ran(farm, "rich") == ["two", "two", "three", "three"]
    steps = steps_of(farm, buildid)
    assert steps["two"][0] == "skipped: succeeded in #2"
    assert steps["shell_1"][0] == "skipped: also skipped in #1"
    text, [report, origin] = steps["do"]
    assert (text, report["name"]) == ("skipped: succeeded in #1", "report")
    assert origin["url"].endswith("/builds/1")
    with host.request(f"api/v2/builds/{buildid}/steps/shell_2/logs/stdio/raw") as answer:
        assert "\n<word>\n" in answer.read().decode()

    host.reconfigure(resuming={"names": NAMES})
    host.hook("undisturbed", "rich")
    farm.wait(lambda: farm.results("undisturbed") == [SUCCESS], "the model is built")
    model = farm.builds("undisturbed")[0][0]
    assert properties(farm, buildid) == properties(farm, model)
    assert [name for name in steps if name != "holdfast_resume"] == list(steps_of(farm, model))


def break_connection(farm, *names):
    """Interrupts a build of each builder on ``worker-a``, whose process lives on."""
    with inside_step_two(farm, names):
        farm.hosts[0].ask("master.workers.workers['worker-a'].conn.loseConnection()")
        for name in names:
            farm.wait(lambda name=name: farm.results(name)[0] == RETRY, f"{name} has lost it")


def test_broken_connection_resumes_unless_an_older_build_has_got_the_lock(stopped):
    farm, [host] = stopped, stopped.hosts
    with contextlib.ExitStack() as waiting:
        waiting.enter_context(inside_step_two(farm, ["waiting"]))
        with inside_step_two(farm, ["overtaken"]):
            host.forget_log()
            waiting.close()
            host.wait_log("waiting for lock")
            break_connection(farm, "cut")
    assert notice(farm, retry_of(farm, "cut")) == "resumes #1 after step 1"
    assert ran(farm, "cut") == ["one", "two", "two"]
    said = notice(farm, retry_of(farm, "overtaken"))
    assert said.endswith("waiting #1 may have held the lock 'database' since")


def test_worker_without_proc_is_known_by_its_pid_file_or_not_at_all(stopped):
    farm, [host] = stopped, stopped.hosts
    host.ask(f"import {workers.__name__} as w; w.PROC = '/nowhere'")
    break_connection(farm, "unknown")
    assert notice(farm, retry_of(farm, "unknown")).endswith("and its process is unknown")
    (host.path / "worker/twistd.pid").write_text(str(host.worker.pid))
    break_connection(farm, "pidfile")
    assert notice(farm, retry_of(farm, "pidfile")) == "resumes #1 after step 1"
    host.ask(f"import {workers.__name__} as w; w.PROC = '/proc'")


@pytest.mark.full
def test_lost_worker_is_awaited_for_a_limited_time(stopped):
    farm, [host] = stopped, stopped.hosts
    leaving = start_worker(farm, "worker-c")
    attached = "return len(master.botmaster.builders['away'].workers)"
    farm.wait(lambda: host.ask(attached) == 2, "both workers are there")
    host.ask(f"import {returns.__name__} as r; r.LOST_S = {NEVER}")
    with inside_step_two(farm, ["away"]):
        leaving.kill()
        farm.wait(lambda: farm.results("away") == [RETRY], "the build has lost it")
    host.hook("later", "away")
    farm.wait(lambda: farm.results("later") == [SUCCESS], "the other worker is free")
    assert farm.results("away") == [RETRY]
    host.ask(f"import {returns.__name__} as r; r.LOST_S = 0")
    assert notice(farm, retry_of(farm, "away")).endswith("it ran on another worker")
    host.ask(f"import {returns.__name__} as r; r.LOST_S = {returns.LOST_S}")


def test_build_whose_worker_has_restarted_starts_over(stopped):
    with inside_step_two(stopped, ["lost"]):
        stopped.hosts[0].stop_worker()
    stopped.start()
    assert notice(stopped, retry_of(stopped, "lost")).endswith("the worker has restarted")


def test_survey_of_directories_is_limited(stopped):
    stopped.hosts[0].hook("wide", "wide")
    stopped.wait(lambda: stopped.results("wide") == [SUCCESS], "it is built")
    assert properties(stopped, stopped.builds("wide")[0][0])["surveyed"][0] == [16, 200]


def test_worker_that_fails_between_two_steps_hangs_no_build(stopped):
    farm, [host] = stopped, stopped.hosts

    def freeze_worker(revision, number, answer_s):
        with farm.holding("pause"):
            host.hook(revision, "pause")
            farm.wait((farm.path / f"paused-{number}").exists, "the build pauses")
            host.worker.send_signal(signal.SIGSTOP)
            host.ask(f"import {workers.__name__} as w; w.ANSWER_S = {answer_s}")
            host.forget_log()
        host.wait_log("RemoteCommand 'stat'")

    freeze_worker("dies", 1, NEVER)
    host.stop_worker()
    farm.start()
    assert "the step 'do' was interrupted" in notice(farm, retry_of(farm, "dies"))

    freeze_worker("slow", 3, 1)
    farm.wait(lambda: "did not answer within 1 s" in str(farm.sql(RECORDS)), "the build goes on")
    host.worker.send_signal(signal.SIGCONT)
    farm.wait(lambda: farm.results("slow") == [SUCCESS], "it succeeds")


def test_records_end_with_their_requests(stopped):
    [host] = stopped.hosts
    stopped.settle()
    host.ask("master.service_manager.namedServices['Holdfast'].layout._resumption.pruning.wake()")
    stopped.wait(lambda: not stopped.sql(RECORDS), "the records are deleted")
    # Buildbot logs the lost connections of workers.
    assert "[holdfast] while" not in host.log()
    log = UNCONFIRMED_START.sub("", BUILDBOTS_RACE.sub("", host.log()))
    assert "Traceback (most recent" not in log


@pytest.mark.full
def test_second_active_master_keeps_the_directory_through_the_grace(new_farm):
    with new_farm(a={}, b={}) as farm:
        prepare(farm, ["queue"])
        a, b = [host.wait_running() for host in [host.start() for host in farm.hosts]]
        worker = start_worker(farm, "worker-a")
        with inside_step_two(farm, ["queue"]):
            b.hook("rival", "queue")
            a.kill()
            worker.kill()
        start_worker(farm, "worker-a", 1)
        assert notice(farm, retry_of(farm, "queue")) == "resumes #1 after step 1"
        farm.wait(lambda: farm.results("rival") == [SUCCESS], "the other request is built")
