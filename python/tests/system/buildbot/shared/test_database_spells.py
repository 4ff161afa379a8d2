"""Two masters get a hook and a commit every second, through each trouble of their database."""

# guarantee: changes-are-scheduled-once

from __future__ import annotations

import contextlib
import itertools
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.buildbot.masters import Repository
from tests.support.scale import report
from tests.system.buildbot.servers import MariaDB, PostgreSQL, running

from . import troubles
from .farm import SUCCESS, Farm

pytestmark = pytest.mark.full

SPELL_S = 15
TABLES = ("buildrequests", "change_files")
"""A scheduler writes the first, and a poll the second."""
TIME_OUTS = [
    (trouble, table, 2)
    for trouble in (troubles.statement_timeout, troubles.lock_timeout)
    for table in TABLES
]
OTHERS = [
    *itertools.product((troubles.full_disk, troubles.lost_right), TABLES),
    (troubles.read_only,),
    (troubles.too_many_connections,),
]


@contextlib.contextmanager
def polling_farm(kind, site, cluster, path):
    repository = Repository(path / "repository")
    options = {"repository": str(repository.path)}
    with running(kind) as server, Farm(site, path, server, cluster, a=options, b=options) as farm:
        farm.plugin.update(lease=10, build_grace=120)
        troubles.use_own_role(farm)
        farm.start()
        farm.wait(lambda: any(host.stamps("end") for host in farm.hosts), "the first poll")
        yield farm, repository


def name_of(spell):
    return "-".join([spell[0].__name__, *spell[1:2]])


def wait_for_none(farm, left, what):
    """Waits for as long as the set ``left()`` keeps shrinking."""
    while before := left():
        farm.wait(lambda: before - left() or time.sleep(0.5), what)


def live_through(spell, farm, repository):
    name, hooks, commits = name_of(spell), {}, []
    logged = [len(host.log()) for host in farm.hosts]

    def has_struck():
        logs = (host.log()[start:] for host, start in zip(farm.hosts, logged))
        return any("repeating a database call" in log for log in logs)

    def send_for(seconds):
        for _ in range(seconds):
            revision = f"{name}-{len(hooks)}"
            hooks[revision] = senders.submit(farm.hosts[len(hooks) % 2].hook, revision, "quick")
            commits.extend(repository.commit())
            time.sleep(1)

    with ThreadPoolExecutor(100) as senders:
        send_for(2)
        with spell[0](farm, *spell[1:]):
            farm.wait(lambda: send_for(1) or has_struck(), "the trouble strikes")
            send_for(SPELL_S)
        send_for(2)
    for accepted in hooks.values():
        accepted.result()
    sent = sorted([*hooks, *commits])

    def scheduled():
        return sorted(one for one in farm.scheduled("quick") + farm.scheduled("all") if one in sent)

    wait_for_none(farm, lambda: set(sent) - set(scheduled()), "all are scheduled")
    assert scheduled() == sent
    assert not any("(attempt " in host.log() for host in farm.hosts)
    report(
        f"shared database: {type(farm.server).__name__}, {name}",
        f"{len(hooks)} hooks and {len(commits)} commits, each scheduled once",
    )
    return sent


class TestPostgreSQL:
    @pytest.fixture(scope="class")
    @staticmethod
    def polling(site, cluster, tmp_path_factory):
        with polling_farm(PostgreSQL, site, cluster, tmp_path_factory.mktemp("farm")) as both:
            yield both

    @pytest.mark.parametrize("spell", TIME_OUTS + OTHERS, ids=name_of)
    def test_each_change_is_scheduled_once(self, polling, spell):
        farm, repository = polling
        sent = live_through(spell, farm, repository)
        unfinished = "SELECT id FROM buildsets WHERE complete = 0"
        wait_for_none(farm, lambda: set(farm.column(unfinished)), "all are built")
        assert [one for one in sent if farm.results(one).count(SUCCESS) != 1] == []


class TestMariaDB:
    @pytest.fixture(scope="class")
    @staticmethod
    def polling(site, cluster, tmp_path_factory):
        with polling_farm(MariaDB, site, cluster, tmp_path_factory.mktemp("farm")) as both:
            # Builds take most of the time, and only the error codes differ from PostgreSQL.
            for host in both[0].hosts:
                host.stop_worker()
            yield both

    @pytest.mark.parametrize("spell", TIME_OUTS, ids=name_of)
    def test_each_change_is_scheduled_once(self, polling, spell):
        live_through(spell, *polling)
