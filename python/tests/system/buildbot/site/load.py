"""A hook a second on a site, and the records that show what a fault has cost.

- Each machine tries to commit to its own PostgreSQL. If two primaries both committed, the commits
  of one would be missing at the end.
- A trigger notes which machine adds each buildset and build, which only the active master may do.
"""

from __future__ import annotations

import collections
import itertools
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .machines import wait
from .rig import HOOK_S, RETRY, SUCCESS, request

PHASES = ("the address answers", "the database commits", "hooks are accepted", "new builds run")
INTERRUPTED = "the interrupted build runs"
GAP_S = 3
"""A shorter pause counts as none."""

_AUDIT = """
CREATE SCHEMA audit;
CREATE TABLE audit.commits (mark text);
CREATE TABLE audit.writes (n serial, at float, machine inet);
CREATE FUNCTION audit.note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO audit.writes VALUES (DEFAULT, extract(epoch FROM now()), inet_client_addr());
  RETURN NULL;
END $$;
CREATE TRIGGER audit AFTER INSERT ON buildsets EXECUTE FUNCTION audit.note();
CREATE TRIGGER audit AFTER INSERT ON builds EXECUTE FUNCTION audit.note();
"""
_UNIT = """
[Service]
User=postgres
ExecStart=/opt/patroni/bin/python /srv/commits.py
StandardOutput=append:/srv/commits
Restart=always
[Install]
WantedBy=multi-user.target
"""


def start_records(rig):
    rig.sql(_AUDIT)
    for machine in rig.machines:
        machine.run("cat >/srv/commits.py", Path(__file__).with_name("commits.py").read_text())
        machine.run("cat >/etc/systemd/system/commits.service", _UNIT)
        machine.run("systemctl enable --now commits")


class Load:
    """Sends hooks during a ``with`` block. All times are those of the wall clock."""

    def __init__(self, rig):
        self.rig = rig
        self.accepted = {}
        """The time of the answer, by revision."""
        self.failed = []
        self._answers = []
        self._began = time.time()
        self._has_ended = threading.Event()
        self._threads = ThreadPoolExecutor(2 * HOOK_S)

    def __enter__(self):
        self._sending = self._threads.submit(self._send)
        return self

    def __exit__(self, *_):
        self._has_ended.set()
        for call in self._sending.result():
            call.result()
        self._threads.shutdown()

    def measure(self, fault):
        """Causes a fault during a long build. Returns the seconds until each phase had ended."""
        revision = uuid.uuid4().hex
        with self.rig.long_build(revision):
            self.wait_for_builds()
            fault()
            began = time.time()
            self.wait_for_builds()
        self.wait_for_builds()
        commits = [at for at, _ in self._commits()]
        builds = [at for at, _ in self.rig.starts("quick")]
        events = (self._answers, commits, list(self.accepted.values()), builds)
        seconds = {phase: _end_of_gap(times, began) for phase, times in zip(PHASES, events)}
        last = max(at for at, one in self.rig.starts("long") if one == revision)
        *before, result = self.rig.results(revision, "long")
        assert (result, set(before) - {RETRY}) == (SUCCESS, set())
        return {**seconds, INTERRUPTED: max(0, last - began)}

    def wait_for_builds(self):
        """Waits until five builds have started for hooks that are accepted from now on."""
        now = time.time()

        def count():
            return sum(self.accepted.get(one, 0) > now for _, one in self.rig.starts("quick"))

        wait(lambda: count() >= 5, "new changes are built")

    def verify(self):
        """After the block: nothing is lost or doubled. Returns the active machines, in order."""
        rig = self.rig
        rig.build(uuid.uuid4().hex)
        wait(lambda: not rig.sql("SELECT 1 FROM buildrequests WHERE complete = 0"), "all is built")
        scheduled = "buildset_sourcestamps JOIN sourcestamps s ON s.id = sourcestampid"
        for table in ("changes", scheduled):
            counts = collections.Counter(one for (one,) in rig.sql(f"SELECT revision FROM {table}"))
            assert not self.accepted.keys() - counts.keys(), f"lost in {table}"
            assert set(counts.values()) == {1}, f"twice in {table}: {counts.most_common(3)}"
        committed = {(mark,) for _, mark in self._commits()}
        assert committed
        assert not committed - set(rig.sql("SELECT mark FROM audit.commits")), "commits are lost"
        assert not rig.old.read("/srv/overlaps"), "the MasterLock was held twice"
        writes = rig.sql(f"SELECT machine FROM audit.writes WHERE at > {self._began} ORDER BY n")
        return [address for (address,), _ in itertools.groupby(writes)]

    def _commits(self):
        lines = "".join(one.read("/srv/commits") for one in self.rig.machines).splitlines()
        return [(float(at), mark) for at, mark in map(str.split, lines)]

    def _send(self):
        calls = []
        while not self._has_ended.wait(1):
            calls += [self._threads.submit(self._hook), self._threads.submit(self._ask_proxy)]
        return calls

    def _hook(self):
        revision = uuid.uuid4().hex
        if self.rig.hook(revision):
            self.accepted[revision] = time.time()
        else:
            self.failed.append(revision)

    def _ask_proxy(self):
        if request(self.rig.address, 8009, "/", seconds=1):
            self._answers.append(time.time())


def _end_of_gap(times, began):
    """When the longest pause after ``began`` has ended, in seconds from then; 0 without a pause."""
    times = [began, *sorted(at for at in times if at > began)]
    length, end = max((later - at, later) for at, later in zip(times, times[1:]))
    return end - began if length > GAP_S else 0
