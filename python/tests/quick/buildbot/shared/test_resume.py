"""A retry skips the finished steps only if that is safe, and otherwise says why it starts over."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from buildbot.interfaces import ILatentWorker
from buildbot.locks import MasterLock, WorkerLock
from buildbot.process.properties import Property
from buildbot.process.results import FAILURE, RETRY, SUCCESS, WARNINGS
from buildbot.steps.shell import Compile
from zope.interface import alsoProvides

from holdfast.buildbot.shared.retries import records, resume

from .builds import Build, Builds, step

RESUMES = "resumes #1 after step 1"


def test_retry_gets_what_the_finished_steps_have_left(builds: Builds) -> None:
    builds.steps[0] = step("one", kind=Compile)
    first = builds.start()
    first.properties.setProperty("version", "1.2", "one")
    del first.properties.properties["owner"]
    first.env, first.results, first.steps[0].warnCount = {"NEW": "2"}, WARNINGS, 3
    third = first.run_step(WARNINGS).retry().run_step().retry()
    assert third.shown == [
        "resumes #2 after step 2",
        "skipped: ended with warnings in #1",
        "skipped: succeeded in #2",
    ]
    assert [one.name for one in third.steps] == ["three"]
    assert list(map(third.getProperty, ["version", "owner", "buildnumber"])) == ["1.2", None, 3]
    assert (third.env, third.results) == ({"NEW": "2"}, WARNINGS)
    assert third.executedSteps[0].warnCount == 3
    assert third.run_step().retry().notice == "resumes #3 after step 3"


def leak_secret(build: Build) -> None:
    build.properties.useSecret("hunter2", "password")
    build.env["LOGIN"] = "ann:hunter2"


ACTS: dict[str, Callable[[Build], object]] = {
    "kept 'cache' in the master's memory": lambda build: setattr(build, "cache", {}),
    "source stamps or workdir": lambda build: setattr(build, "workdir", "elsewhere"),
    "'one' ended the build": lambda build: setattr(build, "terminate", True),
    "'one' added or removed steps": lambda build: build.steps.pop(),
    "'SET' cannot be stored as JSON": lambda build: build.env.update(SET={1}),
    "'TUPLE' cannot be stored as JSON": lambda build: build.env.update(TUPLE=(1,)),
    "'LOGIN' contains a secret": leak_secret,
    "the limit is 1,000,000": lambda build: build.env.update(A="x" * records.PROGRESS_BYTES_MAX),
}


@pytest.mark.parametrize("said", ACTS)
def test_step_that_cannot_be_recorded_ends_the_recording(builds: Builds, said: str) -> None:
    build = builds.start()
    ACTS[said](build)
    assert said in build.run_step().run_step().retry().notice


CHANGES: dict[str, Callable[[Builds], object]] = {
    "the factory has changed": lambda it: it.definition.update({"the factory": "new"}),
    "'build' was removed or replaced": lambda it: it.w.inodes.update(build=3),
    "'a.o' is gone from the directory 'build'": lambda it: it.w.names.update(build=["b.o"]),
    "cannot list the directory 'build'": lambda it: it.w.names.pop("build"),
    "it ran on another worker": lambda it: setattr(it, "w", it.v),
    "the worker is latent": lambda it: alsoProvides(it.w, ILatentWorker),
    "on a local or msgpack worker": lambda it: setattr(it.w, "conn", object()),
    "b #2 may have used the directory": lambda it: it.start().run_step(),
    "no step was recorded": lambda it: it.site.sql(
        "DELETE FROM object_state WHERE name LIKE 'head/%'"
    ),
}


@pytest.mark.parametrize("said", CHANGES)
def test_change_between_the_tries_makes_the_retry_start_over(builds: Builds, said: str) -> None:
    build = builds.start().run_step()
    CHANGES[said](builds)
    retry = build.retry()
    assert said in retry.notice
    assert len(retry.steps) == 3


def test_harmless_changes_do_not(builds: Builds) -> None:
    build = builds.start().run_step()
    builds.w.names["build"].append("b.o")
    builds.start(worker=builds.v).run_step()
    builds.start(builds.request(2)).run_step()
    assert build.retry().notice == RESUMES


def test_any_builder_may_have_used_a_directory_outside(builds: Builds) -> None:
    builds.steps[0] = step("one", workdir="../b2")
    build = builds.start().run_step()
    builds.start(builds.request(2)).run_step()
    assert "other #1 may have used the directory" in build.retry().notice


@pytest.mark.parametrize(
    ("kind", "mode", "places", "worker", "is_safe"),
    [
        (MasterLock, "exclusive", 2, "v", False),
        (MasterLock, "counting", 1, "v", False),
        (MasterLock, "counting", 2, "v", True),
        (WorkerLock, "exclusive", 1, "w", False),
        (WorkerLock, "exclusive", 1, "v", True),
    ],
)
def test_no_other_build_may_have_had_its_lock(
    builds: Builds, kind: type, mode: str, places: int, worker: str, *, is_safe: bool
) -> None:
    lock = kind("db", maxCount=places)
    builds.locks = [(lock, lock.access(mode))]
    builds.other.locks = [kind("unrelated").access(mode), lock.access(mode)]
    build = builds.start().run_step()
    builds.start(builds.request(2), getattr(builds, worker)).run_step()
    assert (RESUMES if is_safe else "other #1 may have held the lock 'db'") in build.retry().notice


@pytest.mark.parametrize(
    ("results", "said"),
    [([RETRY], RESUMES), ([FAILURE], "'two' ended with failure"), ([SUCCESS] * 2, "not recorded")],
)
def test_steps_after_the_record_count(builds: Builds, results: list[int], said: str) -> None:
    build = builds.start().run_step()
    for result in results:
        build.run_step(result, is_recorded=False)
    assert said in build.retry().notice


def test_failed_step_is_never_skipped(builds: Builds) -> None:
    assert "'one' ended with failure" in builds.start().run_step(FAILURE).run_step().retry().notice


def test_step_whose_builds_are_still_awaited_is_never_skipped(builds: Builds) -> None:
    build = builds.start()
    builds.request(is_awaited=True, parent_buildid=build.buildid)
    assert "'one' left builds" in build.run_step().retry().notice


@pytest.mark.parametrize(("marked", "said"), [([], "'two' was interrupted"), (["two"], RESUMES)])
def test_interrupted_step_must_be_repeatable(builds: Builds, marked: list[str], said: str) -> None:
    builds.steps[1], builds.repeatable = step("two", kind=Compile), marked
    assert said in builds.start().run_step().retry().notice


@pytest.mark.parametrize(("users", "said"), [([0], RESUMES), ([2], RESUMES), ([0, 2], "number")])
def test_two_build_numbers_are_not_mixed(builds: Builds, users: list[int], said: str) -> None:
    for nth in users:
        builds.steps[nth] = step(f"pack-{nth}", ["tar", Property("buildnumber")])
    assert said in builds.start().run_step().retry().notice


@pytest.mark.parametrize(
    ("reason", "cleans_up", "said"),
    [
        ("Master Shutdown", False, RESUMES),
        ("Master Shutdown", True, "its steps with alwaysRun ran"),
        ("a user's wish", False, "it was stopped"),
    ],
)
def test_stopped_build(builds: Builds, reason: str, said: str, *, cleans_up: bool) -> None:
    builds.steps[2] = step("three", alwaysRun=cleans_up)
    build = builds.start().run_step()
    build.stopBuild(reason)
    assert said in build.run_step(RETRY).retry().notice


def test_lost_worker_must_return_as_the_same_process(builds: Builds) -> None:
    second = builds.start().run_step().lose_worker().retry()
    assert second.notice == RESUMES
    builds.w.start(at=2)
    third = second.lose_worker().retry()
    assert "the worker has restarted" in third.notice
    builds.w.files.clear()
    assert "its process is unknown" in third.run_step().lose_worker().retry().notice
    assert "no step had finished" in builds.start().lose_worker().retry().notice


def test_record_of_another_release_is_not_used(
    builds: Builds, monkeypatch: pytest.MonkeyPatch
) -> None:
    build = builds.start().run_step()
    monkeypatch.setattr(records, "VERSION", records.VERSION + 1)
    assert "an earlier release of Holdfast" in build.retry().notice


def test_record_of_a_deleted_build_is_not_used(builds: Builds) -> None:
    second = builds.start().run_step().retry().finish()
    builds.site.sql("UPDATE builds SET buildrequestid = 0 WHERE id = ?", second.buildid)
    assert "#1: no step was recorded" in builds.start(second.request).notice


def test_records_go_with_their_requests_although_no_builder_resumes_now(builds: Builds) -> None:
    site, rows = builds.site, "SELECT name FROM object_state WHERE name LIKE 'head/%'"
    ended, running = (builds.start().run_step() for _ in range(2))
    site.restart(builds.master)
    for build, left in [(ended, [f"head/{running.request}"]), (running, [])]:
        site.sql("UPDATE buildrequests SET complete = 1 WHERE id = ?", build.request)
        site.wait(resume.PRUNE_S)
        assert site.sql(rows) == left
    assert site.state("progress") == {}
