"""Nothing waits for a master that has a new host name, or that an operator has forgotten."""

from __future__ import annotations

import pytest

from holdfast.buildbot import admin
from holdfast.buildbot.shared.database.configured import Configured
from holdfast.buildbot.shared.services.succession import candidates, overlap_s, predecessors
from tests.support.scale import scale

from .farm import SUCCESS

DEPLOY = "[schedulers.AnyBranchScheduler('deploy', builderNames=['quick'])]"


def having(*schedulers):
    return Configured(frozenset(schedulers))


def test_only_a_new_name_replaces_masters_and_only_in_its_directory():
    known = {1: "a:/engine", 2: "b:/engine", 3: "a:/web"}
    assert set(candidates("c:/engine", known)) == {1, 2}
    assert candidates("b:/engine", known) == {}


@pytest.mark.parametrize(
    ("mine", "rows", "replaced"),
    [
        pytest.param(having(1), [], set(), id="the first master"),
        pytest.param(having(1), [having(1, 2), having(1, 2)], {0, 1}, id="replicas, half kept"),
        pytest.param(having(1), [having(1, 2, 3)], set(), id="less than half kept"),
        pytest.param(having(1, 2), [having(1, 3), having(1, 2)], {1}, id="its own role"),
        pytest.param(having(), [having(1)], set(), id="a new web master"),
        pytest.param(having(1), [having()], set(), id="a new engine"),
        pytest.param(having(), [having(1), having()], {1}, id="the next web master"),
    ],
)
def test_predecessors_have_the_same_role(mine, rows, replaced):
    assert predecessors(mine, dict(enumerate(rows))) == replaced


def test_row_of_an_earlier_release_counts_as_a_name_that_is_kept():
    assert overlap_s(Configured.parse('{"schedulers":[],"sources":[],"reporters":[],"at":1}')) == 60
    assert overlap_s(Configured.parse(Configured(is_first_run=True).text)) == 3600


def start_as(host, name, **options):
    with (host.path / "buildbot.tac").open("a") as tac:
        tac.write(f"\nm.name = {f'{name}:{host.path}'!r}\n")
    host.write_config(**options)
    host.farm.start()


@pytest.mark.parametrize("is_killed", [False, pytest.param(True, marks=pytest.mark.full)])
def test_removed_services_and_retired_masters_are_forgotten(new_farm, capsys, is_killed):
    with new_farm(a={}) as farm:
        [host], url = farm.hosts, farm.server.buildbot_url(farm.database)
        farm.plugin["build_grace"] = 600
        start_as(host, "first", more=DEPLOY)
        (host.kill if is_killed else host.stop)()
        start_as(host, "second", more="[]", has_reporter=False)
        host.wait_log("this master replaces first:")
        for nth in range(scale(6, 1)):
            host.hook(str(nth), "quick")
            farm.wait(lambda one=str(nth): farm.results(one) == [SUCCESS], "it is built")
        farm.settle()
        host.reconfigure(more=DEPLOY, has_reporter=True)
        host.hook("wanted", "none")
        assert farm.wait(lambda: farm.scheduled("deploy"), "it schedules") == ["wanted"]
        farm.settle()
        [(buildid, *_)] = farm.builds("wanted")
        assert {line[2] for line in farm.lines("told") if line[1] == "builds"} == {str(buildid)}

        name = f"second:{host.path}"
        assert admin.main(["forget", url, name]) == 1
        assert "it is running" in capsys.readouterr().err
        host.stop()
        assert admin.main(["masters", url]) == 0
        [_, row] = capsys.readouterr().out.splitlines()
        assert row.split()[:2] == [name, "stopped"]
        assert admin.main(["forget", url, name]) == 0
        assert admin.main(["forget", url, name]) == 1
        kept = farm.column("SELECT o.name FROM object_state JOIN objects o ON id = objectid")
        assert not {"ledgers", "wants"} & set(kept)
