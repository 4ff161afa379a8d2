"""One real master with the builders of ``locking.py``. A client plays the other masters."""

from __future__ import annotations

import contextlib
from concurrent.futures import ThreadPoolExecutor

from tests.support.buildbot.cut import CUT
from tests.support.buildbot.masters import LEASE, reconfigure
from tests.support.cluster import wait_until
from tests.support.scale import HANG

IMPORT = "from tests.system.buildbot.locks import locking\n"


def counting(name, count_max=2, count=1):
    return [name, count_max, "counting", count]


def exclusive(name):
    return [name, 2, "exclusive", 1]


class Bench:
    """The master, and a client of its namespace."""

    def __init__(self, master, plugin, client, threads):
        self.master, self.plugin, self.locks, self._threads = master, plugin, client.locks, threads

    def reconfigure(self, count_max=2, **changes):
        reconfigure(self.master, _config({**self.plugin, **changes}, count_max), IMPORT)

    @contextlib.contextmanager
    def cut_off(self):
        (self.master.path / CUT).touch()
        try:
            yield
        finally:
            (self.master.path / CUT).unlink()

    def wait(self, condition, what):
        return wait_until(condition, lambda: f"{what}\n{self.master.log()[-5000:]}")

    def request(self, name, builder="b", **properties):
        properties["name"] = name
        body = f"return await locking.request(master, {builder!r}, {properties!r})"
        id_ = self.master.ask(IMPORT + body)
        assert isinstance(id_, int), id_
        return id_

    def control(self, action, *path):
        assert self.master.ask(f"await master.data.control({action!r}, {{}}, {path!r})") is None

    def builds(self, request, columns="results"):
        return self.master.sql(f"SELECT {columns} FROM builds WHERE buildrequestid = ?", request)

    def ended(self, request):
        """Waits for the end of a request's first build; returns its result and its state."""
        self.wait(
            lambda: self.builds(request, "complete_at")[:1] not in ([], [(None,)]), "the build ends"
        )
        return self.builds(request, "results, state_string")[0]

    def is_inside(self, name):
        return (self.master.path / "inside" / name).exists()

    def enters(self, *names):
        self.wait(lambda: all(map(self.is_inside, names)), f"{names} enter")

    def finish(self, *names):
        self.enters(*names)
        assert self.master.ask(f"{IMPORT}for name in {names!r}: locking.finish(name)") is None

    def labels(self, name, of="holders"):
        """The labels of a lock's holders or waiters, without the master's name."""
        users = getattr(self.locks.get(name), of, ())
        return [one.requester.label.partition(", master ")[0] for one in users]

    def queues(self, name, count=1):
        self.wait(lambda: len(self.labels(name, "waiters")) == count, f"{count} wait for {name}")
        return self.labels(name, "waiters")

    def hold(self, name, **options):
        return self.locks.hold(name, label="other", ttl=HANG, wait=HANG, **options)

    def queue_up(self, name, **options):
        """Joins the queue of a lock; returns the future of its grant."""
        before = len(self.labels(name, "waiters"))
        future = self._threads.submit(self.hold, name, **options)
        self.queues(name, before + 1)
        return future

    def check(self):
        """Asserts that no grant or queue entry outlasts a test."""
        self.wait(lambda: not self.locks.list_locks(), "all locks are free")
        assert "Traceback" not in self.master.log()


@contextlib.contextmanager
def running(site, cluster, name, *, has_plugin=True, **settings):
    """A bench with a new master, in a namespace of this name."""
    plugin = {"endpoints": cluster.text, "namespace": name, "lease": LEASE, "share": [], **settings}
    master = site.master(name, _config(plugin if has_plugin else None), IMPORT)
    with ThreadPoolExecutor() as threads, cluster.client(namespace=name) as client:
        try:
            yield Bench(master.start().wait_running(), plugin, client, threads)
        finally:
            master.stop()


def _config(plugin, count_max=2):
    return f"BuildmasterConfig = locking.configuration(basedir, {plugin!r}, {count_max})"
