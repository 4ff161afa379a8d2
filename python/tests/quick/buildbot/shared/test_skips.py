"""After an error, a change waits or is skipped loudly, and an operator can retry it."""

# guarantee: changes-are-scheduled-once

from __future__ import annotations

import pytest
from buildbot.process.properties import renderer
from buildbot.schedulers.dependent import Dependent
from sqlalchemy.exc import IntegrityError
from twisted.internet.defer import CancelledError

from holdfast.buildbot.shared.services.scheduler import ATTEMPTS

from .services import Scheduler, fail, share_an_outage


def mark_for_retry(site, *, is_due=True):
    texts = ['{"is_due": false', '{"is_due": true'][:: 1 if is_due else -1]
    site.sql("UPDATE object_state SET value_json = replace(value_json, ?, ?)", *texts)


def skip(site, *revisions):
    master = site.start(one := Scheduler(dict.fromkeys(revisions, fail)))
    master.push(*revisions)
    assert site.take_errors() == [ValueError] * len(revisions)
    one.on.clear()
    return master, one


def test_error_of_the_site_skips_one_change_and_a_retry_does_only_the_rest(site):
    async def build_and_fail(one):
        await one.build("first")
        await one.happen("then")

    broken = Scheduler({"a": build_and_fail, "then": fail})
    master = site.start(broken, other := Scheduler(name="other", fileIsImportant=lambda _: False))
    master.push("a", "b")
    assert (site.built(), site.take_errors()) == (["first", "b"], [ValueError])
    assert site.said("'scheduler' skips changes/1") == len(site.state("skipped")) == 1
    del broken.on["then"]
    mark_for_retry(site)
    site.wait(2, 2)
    assert (site.built(), site.state("skipped")) == (["first", "b", "a"], {})
    assert other.events == ["activate", "a", "b"]


def test_error_of_a_filter_is_listed_too(site):
    site.start(Scheduler(fileIsImportant=fail)).push("a")
    assert (site.take_errors(), len(site.state("skipped"))) == ([ValueError], 1)


def test_retries_keep_their_order_through_an_outage(site):
    _, one = skip(site, "a", "b")
    one.on["a"] = share_an_outage
    mark_for_retry(site)
    site.wait(2, 2)
    one.on.clear()
    site.wait()
    assert site.built() == ["a", "b"]


@pytest.mark.parametrize("is_dismissed", [True, False])
def test_retry_that_is_no_longer_wanted_does_not_run(site, is_dismissed):
    _, one = skip(site, "a", "b")
    one.on["a"] = pause = site.pause()
    mark_for_retry(site)
    site.wait(2, 2)
    mark_for_retry(site, is_due=False)
    site.sql("DELETE FROM object_state WHERE name LIKE 'changes/%' AND ?", is_dismissed)
    pause.end()
    assert site.built() == ["a"]


def test_retry_waits_while_the_scheduler_is_disabled(site):
    master, one = skip(site, "a")
    for is_enabled, built in [(False, []), (True, ["a"])]:
        site.begin(master.data.updates.schedulerEnable(one.serviceid, is_enabled))
        mark_for_retry(site)
        site.wait(2, 2)
        assert site.built() == built


def test_outage_delays_the_changes_however_long_it_lasts(site):
    site.start(one := Scheduler({"a": share_an_outage})).push("a", "b")
    site.wait(*[2] * ATTEMPTS)
    assert site.built() == []
    one.on.clear()
    site.wait()
    assert site.built() == ["a", "b"]


def test_change_that_the_database_keeps_refusing_is_skipped_without_its_state(site):
    site.sql("CREATE TRIGGER t BEFORE INSERT ON buildsets BEGIN SELECT RAISE(ABORT, 'no'); END")
    site.start(Scheduler({"a": lambda one: one.setState("key", 1)})).push("a")
    site.wait(*[2] * ATTEMPTS)
    assert site.take_errors() == [IntegrityError] * ATTEMPTS
    assert (len(site.state("skipped")), site.state("scheduler")) == (1, {})


@pytest.mark.parametrize(("error", "state"), [(ValueError, {"key": 1}), (CancelledError, {})])
def test_changes_wait_after_a_failed_activation(site, error, state):
    async def store_and_fail(one):
        await one.setState("key", 1)
        raise error

    master = site.start(Scheduler({"activate": store_and_fail}))
    master.push("a")
    assert (site.take_errors(), site.state("scheduler")) == ([error], state)
    master.stop()
    site.start(Scheduler())
    assert site.built() == ["a"]


def test_dependent_that_fails_skips_the_buildset_until_a_retry(site):
    names = []
    builders = renderer(lambda _: names or fail())
    site.start(upstream := Scheduler(), Dependent("d", upstream, builders)).push("a")
    site.sql("UPDATE buildsets SET complete = 1, results = 0")
    site.wait(2, 2)
    assert (len(site.take_errors()), len(site.state("skipped"))) == (1, 1)
    names.append("b")
    mark_for_retry(site)
    site.wait(2, 2)
    assert (site.built(), site.state("skipped")) == (["a", "a"], {})
