"""Change sources with one default name both run if they watch different things."""

# guarantee: no-lost-change, one-poller-per-source

from __future__ import annotations

import json

import pytest

from tests.support.buildbot.masters import Pair, Repository, holdfast, reconfigure
from tests.support.cluster import wait_until
from tests.support.scale import HANG
from tests.system.buildbot.shared.farm import released

from .steering import poll, wait_queued


class Project:
    """A repository with two branches, and two masters that poll it on request."""

    def __init__(self, site, cluster, client, path):
        self._plugin, self._client = holdfast(cluster, client.namespace), client
        self.repository = Repository(path / "repository")
        self.repository.commit_to("release")
        self.name = str(self.repository.path)
        self.pair = Pair(*(site.master(f"{path.name}-{name}", "") for name in "ab"))

    def config(self, branches, user="change"):
        poller = f"{self.name!r}, branches={branches}, pollInterval=3600, pollAtLaunch=True"
        listener = f"changes.PBChangeSource(user={user!r})"
        return f"{self._plugin}c['change_source'] = [changes.GitPoller({poller}), {listener}]\n"

    def owners(self):
        """The directory of each claim's owner, by the claim's suffix."""
        return {
            one.name.removeprefix(self.name): one.claimant.master_name.partition(":")[2]
            for one in self._client.changesources.list_changesources(active=True)
            if one.name.startswith(self.name)
        }

    def wait(self, condition):
        wait_until(condition, lambda: "\n".join(x.log()[-3000:] for x in self.pair.masters))

    def poll(self, *masters):
        for master in masters:
            self.wait(lambda master=master: master.ask(POLLS.format(self.name)))
            poll(master, self.name)

    def tips(self):
        found = self._client.state.find_object_id(self.name, "GitPoller")
        return json.loads(self._client.state.get(found, "lastRev").value)

    def changes(self):
        return sorted(revision for one in self.pair.masters for revision in one.changes())


POLLS = "return master.change_svc.namedServices[{!r}].doPoll.running"
LISTENS = "return master.change_svc.namedServices['PBChangeSource:None'].active"


@pytest.fixture
def project(site, cluster, client, tmp_path):
    made = Project(site, cluster, client, tmp_path)
    yield made
    made.pair.stop()
    assert not any("Traceback" in one.log() for one in made.pair.masters)


@pytest.mark.timeout(10 * HANG)
def test_masters_with_different_branches_build_both(project):
    (a, b), repository = project.pair.masters, project.repository
    a.configure(project.config(["main"], user="a"))
    b.configure(project.config("lambda ref: ref.endswith('/release')", user="b"))
    project.poll(a.start().wait_running())
    project.poll(b.start().wait_running())
    assert project.owners() == {"": str(a.path), " #2": str(b.path)}
    project.wait(lambda: a.ask(LISTENS) and b.ask(LISTENS))
    # As when a site adds a branch, its commits since it has left the others are new.
    main, release = [], [project.tips()["refs/heads/release"]]

    def commit_to_both():
        main.extend(repository.commit())
        release.append(repository.commit_to("release"))

    commit_to_both()
    project.poll(a, b)
    assert (a.changes(), b.changes()) == (main, release)

    a.kill(), b.kill()
    commit_to_both()
    project.wait(lambda: not project.owners())
    project.poll(b.start().wait_running())
    project.poll(a.start().wait_running())
    assert project.owners() == {"": str(b.path), " #2": str(a.path)}
    assert (a.changes(), b.changes()) == (main, release)

    # When the owner of the first claim polls both branches, it continues both.
    reconfigure(b, project.config(["main", "release"]))
    project.wait(lambda: project.owners() == {"": str(b.path)})
    commit_to_both()
    project.poll(b)
    assert project.changes() == sorted(main + release)


@pytest.mark.full
@pytest.mark.timeout(10 * HANG)
@pytest.mark.parametrize("other", ["main", "release"])
def test_upgrade_loses_and_doubles_no_commit(project, other):
    masters, repository = project.pair.masters, project.repository
    for master, branch in zip(masters, ["main", other]):
        master.configure(project.config([branch]))
        with released(master, "0.11.0"):
            master.start().wait_running()
    project.poll(masters[0])
    wait_queued(masters[1])
    wanted = []
    for stopped, running in (masters, masters[::-1]):
        stopped.stop()
        wanted += repository.commit()
        project.poll(running)
        stopped.start().wait_running()
        wanted += repository.commit()
        project.poll(running)
    if other == "release":
        project.poll(masters[1])
        wanted += [project.tips()["release"], repository.commit_to("release")]
        project.poll(masters[1])
    assert len(project.owners()) == len({"main", other})
    assert project.changes() == sorted(wanted)
