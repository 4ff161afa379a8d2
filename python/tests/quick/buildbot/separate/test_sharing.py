"""Masters share the change sources that they name, and lose nothing when that changes."""

# guarantee: one-poller-per-source, no-lost-change

from __future__ import annotations

import pytest
from buildbot.changes.gerritchangesource import GerritChangeSource
from buildbot.changes.gitpoller import GitPoller
from buildbot.changes.pb import PBChangeSource
from buildbot.config.errors import capture_config_errors
from buildbot.config.master import MasterConfig

from holdfast.buildbot import Holdfast
from holdfast.buildbot.core.logins import without_logins
from holdfast.buildbot.core.outage import PAUSE_S
from holdfast.buildbot.core.ownership import REFUSED_S
from holdfast.buildbot.polling.poll_times import PERIOD_S

from .pollers import Git, Numbered, Pulls, at, owners, poll, running
from .services import SOURCE, FragilePoller, Poller, Scheduler, add, raising, store
from .surroundings import no_access
from .values import Value

URL = "https://forge/app"


def errors_of(*sources, **settings):
    site = {"services": [Holdfast("127.0.0.1:1", **settings)], "change_source": list(sources)}
    with capture_config_errors() as errors:
        MasterConfig.loadFromDict(
            {**site, "multiMaster": True, "buildbotNetUsageData": None}, "cfg"
        )
    return "\n".join(errors.errors)


def with_login(login):
    return URL.replace("//", f"//{login}@")


def test_missing_share_is_refused_with_the_choices():
    said = errors_of(GitPoller(with_login("secret")), PBChangeSource(port=1))
    assert all(one in said for one in (f"share=['{URL}']:", "share=[]:", "standby=True:"))


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"share": []}, ""),
        ({"share": [URL, "logged"]}, ""),
        ({"share": [with_login("other-secret")]}, ""),
        ({"share": ["app"]}, f"'app', which is not in c['change_source']; it can name ['{URL}', "),
        ({"share": ["PBChangeSource:1"]}, "cannot catch up"),
        ({"share": ["stream"]}, "cannot catch up"),
        ({"share": [], "standby": True}, "no standby; remove it"),
        ({"share": [], "database": "shared"}, "no standby; remove it"),
    ],
)
def test_share_is_checked(settings, said):
    logged = GerritChangeSource("here", "me", http_url="http://here", name="logged")
    others = PBChangeSource(port=1), GerritChangeSource("here", "me", name="stream"), logged
    found = errors_of(GitPoller(with_login("secret")), *others, **settings)
    assert (said in found, bool(found), "secret" in found) == (True, bool(said), False)


def test_share_is_a_list():
    with capture_config_errors() as errors:
        Holdfast(share=with_login("secret"))
    assert errors.errors == [f"Holdfast: share must be a list of names, is '{URL}'"]


@pytest.mark.parametrize(("share", "is_refused"), [([URL], True), ([], False)])
def test_one_claim_cannot_serve_two_sources(share, is_refused):
    found = errors_of(*(GitPoller(with_login(one)) for one in "ab"), share=share)
    assert ("rename one" in found) is is_refused


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("https://me:se@cret@forge/app@1", "https://forge/app@1"),
        ("GerritEventLogPoller:http://token@forge", "GerritEventLogPoller:http://forge"),
        ("svn://me:secret@forge/app", "svn://me@forge/app"),
        *((one, one) for one in ("ssh://ann@forge:22/app@1", "ann@forge:app", "https://forge/a@b")),
    ],
)
def test_login_is_removed_unless_it_selects_the_repository(text, shown):
    assert without_logins(text) == shown


def test_named_source_has_one_claim_and_one_progress_whatever_its_settings(a, b):
    a.start(Git(["main"])), poll(a, "1"), b.start(Git(["main", "release"]))
    assert (owners(a), running(b).active) == ({SOURCE: "a"}, False)
    a.configure(), b.network.announce_grant()
    assert poll(b, "2") == {"main": "1"}


@pytest.mark.parametrize("repository", ["app", "long" * 40])
def test_masters_with_their_own_logins_share_a_source_and_store_no_login(a, b, repository):
    name = f"https://forge/{repository}"
    for master in (a, b):
        source = Git(name=name.replace("//", f"//secret-{master.master.name}@"))
        master.start(source, share=[name])
    poll(a, "1"), running(b).force(), a.wait(PERIOD_S)
    assert owners(a) == {name: "a"}
    listed = b.result(b.master.db.changesources.getChangeSources(active=True))
    assert [one.name for one in listed] == [running(b).name]
    a.configure(share=[name]), b.network.announce_grant()
    assert poll(b, "2") == {"main": "1"}
    assert "secret" not in a.everything


@pytest.mark.parametrize("kind", [Git, Numbered, Pulls])
def test_unshared_source_runs_as_on_stock_even_without_the_cluster(a, b, kind):
    a.network.fail("OpenLease", error=no_access)
    a.start(kind(), share=[]), b.start(kind(), share=[])
    found = [poll(a, "1"), poll(b, "2"), poll(a, "3"), poll(b, "4")]
    assert found == (
        [{}, {}, {"main": "1"}, {"main": "2"}] if kind is Git else [None, None, "1", "2"]
    )
    a.network.mend(), a.wait(REFUSED_S + PERIOD_S)
    assert (owners(a), kind.__name__ in a.everything, "pull_request" in a.everything) == (
        {},
        False,
        False,
    )


def test_state_of_an_unshared_poll_is_local_under_any_name_but_not_that_of_its_builds(world):
    own, other = Value(world, "own"), Value(world)
    scheduler = Scheduler(lambda: world.master.db.state.setState(other.id, other.key, 2))
    world.start(share=[], schedulers=[scheduler])
    world.poll(lambda _: world.master.db.state.setState(own.id, own.key, 1), add("a"))
    assert (own.copy, own.shared, other.shared) == (1, None, 2)


def test_pull_requests_belong_to_the_name_and_the_first_one_keeps_the_plain_object(a, b):
    a.start(Pulls()), poll(a, 1), b.start(Pulls(name="other"))
    assert [poll(b, 2), poll(a, 3), poll(b, 4)] == [None, 1, 2]
    assert a.stored("owner/repo", "GitHubPullrequestPoller") == {"pull_request1": 3}


@pytest.mark.parametrize("before", [{"has_plugin": False}, {"share": []}], ids=str)
def test_master_that_begins_to_share_polls_once_from_its_own_progress(a, b, before):
    a.start(Git(), **before), poll(a, "1"), a.configure(**before)
    b.start(Git()), poll(b, "2")
    source = a.start(at("2", Git()))
    assert (source.began_with, source.active, owners(a)) == ({"main": "1"}, False, {SOURCE: "b"})
    poll(b, "3"), a.configure(has_plugin=False)
    assert a.start(at("3", Git())).began_with is None


def test_running_poller_of_numbers_catches_up_from_its_memory(a, b):
    source = a.start(Numbered(), has_plugin=False)
    poll(a, 1), b.start(Numbered()), poll(b, 2)
    a.configure(at(2, source))
    assert (source.began_with, source.active) == (1, False)


def test_owner_that_has_not_polled_yet_begins_where_the_catch_up_began(a, b):
    a.start(Git(), has_plugin=False), poll(a, "1"), a.configure(has_plugin=False)
    b.start(Git()), a.start(at("1", Git()))
    assert poll(b, "2") == {"main": "1"}


def test_copy_of_the_cluster_starts_no_poll_until_stock_has_changed_it(a, b):
    a.start(Git()), poll(a, "1"), a.configure(has_plugin=False), b.start(Git()), poll(b, "2")
    assert a.start(at("2", Git())).began_with is None
    a.configure(), a.start(Git(), has_plugin=False), poll(a, "2"), a.configure(has_plugin=False)
    assert a.start(at("3", Git())).began_with == {"main": "2"}


def test_catch_up_is_repeated_until_a_poll_succeeds(world):
    world.start(FragilePoller(), has_plugin=False), world.poll(store(1))
    world.source.plan(raising())
    world.configure(world.source)
    assert (world.owner, world.source.active, len(world.log.take_errors())) == (None, True, 1)
    world.poll(store(2))
    assert world.owner == world.master.name


@pytest.mark.parametrize("kind", [Git, Numbered, Pulls])
def test_waiting_master_that_ends_to_share_goes_on_from_the_cluster(a, b, kind):
    b.start(kind()), poll(b, "1"), b.configure()
    (
        a.start(kind()),
        b.start(source := kind(**{"pollAtLaunch": True} if kind is Git else {})),
        poll(a, "2"),
    )
    b.configure(at("2", source), share=[])
    assert source.began_with in (None, {"main": "2"})
    assert poll(b, "3") in ("2", {"main": "2"})


def test_source_that_ends_to_share_waits_for_the_cluster(a, b):
    a.start(Git()), b.start(Git()), poll(a, "1")
    b.network.fail("ListState")
    b.configure(Git(), share=[]), b.wait(3 * PAUSE_S)
    assert (running(b).active, b.log.count("waits for its progress")) == (False, 1)
    b.network.mend()
    assert poll(b, "2") == {"main": "1"}


def test_sharing_again_goes_on_from_the_master_and_not_from_what_the_cluster_has_kept(a, b):
    b.start(Git()), a.start(Git()), poll(b, "1")
    a.configure(Git(), share=[]), poll(b, "2"), b.configure(), poll(a, "3")
    a.configure(at("3", running(a)))
    assert (poll(a, "4"), owners(a)) == ({"main": "3"}, {SOURCE: "a"})


def test_source_that_leaves_the_configuration_and_returns_repeats_no_commit(a, b):
    b.start(Git()), a.start(Git()), poll(b, "1")
    a.configure(share=[]), poll(b, "2")
    assert a.start(at("2", Git())).began_with is None


def test_waiting_master_does_not_poll_while_its_settings_change(world):
    world.rival_claims()
    source = world.start(Poller(pollAtLaunch=True))
    world.configure(source, watchdog=30)
    assert (source.activations, source.polls) == (0, 0)
