"""A pair of masters that the tests of a file share.

Starting a master takes more than a second of processor time. So tests leave the pair as they
found it, or with masters that ``pair.start()`` starts again.
"""

from __future__ import annotations

import pytest

from tests.support.buildbot.masters import (
    IDLE_SOURCE,
    LEASE,
    Pair,
    Repository,
    Site,
    git_source,
    holdfast,
)

SCHEDULERS = """
c['schedulers'].append(
    schedulers.Nightly(name='n', builderNames=['b'], hour=3, onlyIfChanged=True)
)
"""
WATCHDOG = 2.5 * LEASE
"""The watchdog limit of the masters in ``pair``, in seconds."""


@pytest.fixture(scope="session")
def site(tmp_path_factory):
    """The site that the masters run in."""
    return Site(tmp_path_factory.mktemp("site"))


@pytest.fixture(scope="module")
def repository(tmp_path_factory):
    """A git repository that the tests of a file share."""
    return Repository(tmp_path_factory.mktemp("git") / "repository")


@pytest.fixture(scope="module")
def pair_cluster(cluster):
    """The cluster of ``pair``."""
    return cluster


@pytest.fixture(scope="module")
def pair_namespace(request):
    """The namespace of ``pair``."""
    return request.path.stem


@pytest.fixture(scope="module")
def pair_source(repository):
    """The change source of ``pair``, as a line of ``master.cfg``."""
    return git_source(repository)


@pytest.fixture(scope="module")
def _pair(pair_cluster, pair_namespace, pair_source, site):
    share = ["idle" if pair_source == IDLE_SOURCE else "git"]
    config = holdfast(pair_cluster, pair_namespace, share, lease=LEASE, watchdog=WATCHDOG)
    config += pair_source + SCHEDULERS
    config += (
        f"from tests.support.buildbot import cut; cut.install(basedir, {pair_cluster.text!r})\n"
    )
    # The plug-in checks the database at each heartbeat of the master, and a few more times.
    config += "from tests.support.buildbot.heart import beat; beat(12)\n"
    both = Pair(*(site.master(f"{pair_namespace}-{name}", config) for name in "ab"))
    yield both
    both.stop()


@pytest.fixture
def pair(_pair):
    """Two running masters, one of which owns the poller."""
    _pair.start()
    _pair.wait_poll(0)
    return _pair


@pytest.fixture
def claimant(pair_cluster, pair_namespace):
    """Returns the cluster's claim on the pair's change source, or None."""
    with pair_cluster.client(namespace=pair_namespace) as client:
        yield lambda: client.changesources.list_changesources()[0].claimant
