"""Change sources leave a master that lives on: it is overruled, stops cleanly, or cannot poll."""

from __future__ import annotations

import pytest

from tests.support.buildbot.cut import CUT
from tests.support.buildbot.masters import Pair, git_source, holdfast
from tests.support.cluster import wait_until
from tests.support.scale import NEVER

from .steering import BUILDER, LAYOUT, active, give_all, poll

NAMESPACE = "handovers"


@pytest.fixture(scope="module")
def config(cluster, repository):
    lines = holdfast(cluster, NAMESPACE, lease=NEVER) + git_source(repository, pollInterval=3600)
    lines += f"from tests.support.buildbot import cut; cut.install(basedir, {cluster.text!r})\n"
    return lines + BUILDER


@pytest.fixture(scope="module")
def _both(site, config):
    pair = Pair(site.master("handovers-a", config), site.master("handovers-b", config))
    yield pair
    pair.stop()


@pytest.fixture
def both(_both):
    """The owner, and a master that waits."""
    give_all(*_both.start().masters)
    for master in _both.masters:
        master.forget_log()
    return _both.masters


# C9
def test_move_while_the_owner_is_cut_off_within_its_lease(both, cluster, repository):
    owner, heir = both
    (owner.path / CUT).touch()
    try:
        name = heir.ask("return master.name")
        cluster.run("changesource", "move", "git", name, "--namespace", NAMESPACE)
        # The owner's watches have ended, so that no event tells it of the move.
        owner.wait_log("requests to poll are not passed between masters")
        assert owner.ask(LAYOUT + "await layout._cluster.get_value(1, 'a')")[0] == "Unavailable"
    finally:
        (owner.path / CUT).unlink()
    wait_until(lambda: (active(owner), active(heir)) == ([], ["git"]), "only the heir polls")
    [added] = repository.commit()
    for master in both:
        poll(master, "git")
    assert [master.changes().count(added) for master in both] == [0, 1]
