"""Plays a history on real masters. After each event they poll, and finish what they can build."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess

from buildbot.process.results import SKIPPED, SUCCESS

from tests.support.buildbot.judge import histories as events
from tests.support.buildbot.judge.verdict import Cause, Request
from tests.support.buildbot.masters import holdfast, reconfigure
from tests.support.cluster import QUICK_ELECTIONS, run_cluster, wait_until
from tests.system.buildbot.shared.farm import released

from .steering import IDLE, LAYOUT

NO_WORKER = "no-worker"
"""While this file is in a master's directory, no build starts there."""
HANGS = "hangs"
"""While this file is in a master's directory, no build ends there."""
URL = "https://forge.invalid/project"
"""Git replaces it with the repository's path."""
SITE = """
import os, re
from buildbot.process.buildstep import BuildStep
from buildbot.util import asyncSleep

class Work(BuildStep):
    async def run(self):
        while os.path.exists(os.path.join(self.master.basedir, {hangs!r})):
            await asyncSleep(0.1)
        return 0

def has_worker(builder, worker, request):
    return not os.path.exists(os.path.join(builder.master.basedir, {no_worker!r}))

c['workers'] = [worker.LocalWorker('w')]
c['builders'] = [
    util.BuilderConfig(
        name,
        workernames=['w'],
        factory=util.BuildFactory([Work()]),
        env=dict(ENTRY={env!r}),
        properties=dict(owner={target!r}),
        collapseRequests=rule,
        canStartBuild=has_worker,
    )
    for name, rule in [('build', None), ('deploy', False)]
]
c['schedulers'] = [
    schedulers.AnyBranchScheduler(
        name=name, builderNames=[name], properties=given, change_filter={wanted}
    )
    for name, given in [('build', dict()), ('deploy', dict(target={target!r}))]
]
"""
POLLER = """
key = 'url.' + {path!r} + '.insteadOf'
os.environ.update(GIT_CONFIG_COUNT='1', GIT_CONFIG_KEY_0=key, GIT_CONFIG_VALUE_0={url!r})
c['change_source'] = [changes.GitPoller({url!r}, {refs}, pollInterval=86400, **{more!r})]
"""
POLL = f"""
[source] = master.change_svc
if source.active and source.doPoll.running:
    source.force()
{IDLE}
return sorted((source.lastRev or dict()).values()) if source.active else None
"""
"""Returns the commits at which the poller stands, or None if it is inactive."""
ORDER = f"""{LAYOUT}
await layout._order._placing.run_now()
await layout._order._working.run_now()
return layout._ownership.lease is not None
"""
REQUESTS = """
SELECT r.id, r.complete, r.results, builders.name, branch, revision, property_value,
    external_idstring IS NOT NULL
FROM buildrequests r
JOIN builders ON builders.id = r.builderid
JOIN buildsets ON buildsets.id = r.buildsetid
JOIN buildset_sourcestamps link ON link.buildsetid = r.buildsetid
JOIN sourcestamps ON sourcestamps.id = link.sourcestampid
LEFT JOIN buildset_properties p ON p.buildsetid = r.buildsetid AND property_name = 'target'
LEFT JOIN builds ON builds.buildrequestid = r.id
GROUP BY r.id
ORDER BY max(builds.id)
"""


def on_stock(site, path, history):
    """Returns the finished requests of masters without the plugin."""
    with Replay(site, path, None) as replay:
        return replay.play(history)


def with_plugin(site, path, history, release=None):
    """Returns the finished requests of masters with the plugin of this source, or of a release."""
    with one_node() as cluster, Replay(site, path, cluster) as replay:
        return replay.play(history, release)


def one_node():
    return run_cluster(1, QUICK_ELECTIONS)


class Replay(contextlib.AbstractContextManager):
    """A repository and its masters, in a new directory. They run stock if there is no cluster."""

    def __init__(self, site, path, cluster):
        self.world = events.World()
        self._site, self._path, self._cluster = site, path, cluster
        self._repository = path / "repository"
        self._repository.mkdir(parents=True)
        self._git("init", "-q", "--bare", "-b", "main")
        self._revisions, self._refs = {}, {}
        self._push()
        self._masters = {}
        self._released = set()
        self._step = 0
        self._origins = {}
        """The configuration, step and cause of each request, by master and id."""
        self._finished = {}

    def __exit__(self, *_):
        for master in self._masters.values():
            if master.is_running:
                master.kill()

    def play(self, history, release=None):
        """Returns all requests that have finished. Masters start with the plugin of ``release``."""
        for event in history:
            print(f"{self._path.name}, step {self._step}: {event}")
            self.world.apply(event)
            self._act(event, release)
            self._push()
            self._poll()
            for name in sorted(self.world.running):
                self._wait(lambda name=name: self._is_idle(name), f"{name} has done its work")
                self._collect(name, self._cause(name, event))
            self._step += 1
        return list(self._finished.values())

    def _git(self, *arguments):
        who = ["-c", "user.name=Test", "-c", "user.email=test@example.org"]
        command = ["git", *who, *arguments]
        return subprocess.check_output(command, cwd=self._repository, input="", text=True).strip()

    def _push(self):
        for commit, parent in list(self.world.parents.items())[len(self._revisions) :]:
            parents = ["-p", self._revisions[parent]] if parent else []
            tree = self._git("mktree")
            self._revisions[commit] = self._git("commit-tree", *parents, "-m", str(commit), tree)
        for ref, commit in self.world.refs.items() - self._refs.items():
            self._git("update-ref", ref, self._revisions[commit])
        self._refs = dict(self.world.refs)

    def _act(self, event, release):
        master = self._masters.get(getattr(event, "master", None))
        if isinstance(event, events.Hook):
            self._send_hook(event)
        elif isinstance(event, events.Start):
            self._start(event.master, release)
        elif isinstance(event, events.Reconfigure):
            reconfigure(master, self._config(event.master))
        elif isinstance(event, events.Kill):
            master.kill()
        elif isinstance(event, events.Stop):
            master.stop()
        elif isinstance(event, events.WorkerLeaves):
            (master.path / NO_WORKER).touch()
        elif isinstance(event, events.WorkerHangs):
            (master.path / HANGS).touch()
        elif isinstance(event, events.WorkerReturns):
            for name in (NO_WORKER, HANGS):
                (master.path / name).unlink(missing_ok=True)
            self._ask(event.master, "master.botmaster.maybeStartBuildsForAllBuilders()")
        elif self._cluster:
            self._act_on_cluster(event)

    def _act_on_cluster(self, event):
        backup, noticed = self._path / "backup", None
        if isinstance(event, events.ClusterFails):
            self._cluster.kill()
            noticed = "layout._ownership.is_away"
        elif isinstance(event, events.ClusterReturns):
            self._cluster.up()
        elif isinstance(event, events.Backup):
            self._cluster.run("backup", str(backup))
        elif isinstance(event, events.Restore):
            self._cluster.restore(backup)
            noticed = "bool(x := layout._ownership.lease) and x.lease.id > 10**15"
        for name in self.world.running if noticed else ():
            self._wait(lambda name=name: self._ask(name, f"{LAYOUT}return {noticed}"), noticed)

    def _config(self, master):
        setup = self.world.setups[master]
        wanted = "util.ChangeFilter(category='odd')" if setup.is_picky else None
        files = {"no_worker": NO_WORKER, "hangs": HANGS}
        text = SITE.format(**files, target=setup.target, wanted=wanted, env=setup.env)
        name = setup.name or (setup.poller if setup.is_shared and not setup.login else None)
        if setup.poller is not None:
            text += POLLER.format(
                path=str(self._repository),
                url=URL.replace("//", f"//{setup.login}@") if setup.login else URL,
                refs=events.POLLERS[setup.poller][0],
                more={"name": name, "category": setup.category},
            )
        if not (self._cluster and setup.has_plugin):
            return text
        share = [name or URL] if setup.shares else []
        return text + holdfast(self._cluster, "judge", None if master in self._released else share)

    def _start(self, name, release):
        if name not in self._masters:
            directory = f"{self._path.parent.name}-{self._path.name}-{name}"
            self._masters[name] = self._site.master(directory, "")
        master = self._masters[name]
        if name in self._released:
            self._released.remove(name)
            shutil.rmtree(master.path / "released")
        if release and self.world.setups[name].has_plugin:
            self._released.add(name)
        master.configure(self._config(name))
        with released(master, release) if name in self._released else contextlib.nullcontext():
            master.start().wait_running()

    def _send_hook(self, hook):
        commit = self.world.tip(hook.branch)
        change = {
            "author": "Test",
            "comments": str(commit),
            "revision": self._revisions[commit],
            "branch": hook.branch,
            "repository": URL,
            "category": "odd" if commit % 2 else "even",
        }
        for name in hook.masters:
            self._ask(name, f"await master.data.updates.addChange(**{change!r})")

    def _poll(self):
        world = self.world
        polling = [one for one in sorted(world.running) if world.setups[one].poller is not None]
        if self._cluster and not world.has_cluster:
            polling = [one for one in polling if not world.setups[one].shares]

        def is_polled():
            stands = {one: self._ask(one, POLL) for one in polling}
            active = [one for one in polling if stands[one] is not None]
            return self._are_right(active, polling) and all(
                stands[one] == sorted(map(self._revisions.get, world.polled_by(one).values()))
                for one in active
            )

        self._wait(is_polled, "the right masters have polled")

    def _are_right(self, active, polling):
        """Whether the masters have agreed who polls."""

        def group(master):
            if master not in self._released:
                return self.world.configuration(master)
            # The previous release shares what it takes for equal, and it sees no pattern.
            setup = self.world.setups[master]
            poller = "pattern" if setup.poller.endswith("pattern") else setup.poller
            return f"the poller {poller!r}{setup.category or ''}"

        if self._cluster is None:
            return active == polling
        return sorted(map(group, active)) == sorted(set(map(group, polling)))

    def _is_idle(self, name):
        def has_built():
            wanted = "category = 'odd'" if self.world.setups[name].is_picky else "1"
            [(changes, scheduled, unfinished, begun)] = self._masters[name].sql(
                f"SELECT (SELECT count(*) FROM changes WHERE {wanted}),"
                " (SELECT count(*) FROM buildsets WHERE external_idstring IS NULL),"
                " (SELECT count(*) FROM buildrequests WHERE NOT complete),"
                " (SELECT count(*) FROM steps WHERE complete_at IS NULL AND number = 1)"
            )
            is_waiting = name in self.world.without_worker
            if (self._masters[name].path / HANGS).exists():
                is_waiting = begun > 0
            return scheduled >= 2 * changes and (is_waiting or not unfinished)

        if self._cluster and self.world.has_cluster and self.world.setups[name].has_plugin:
            # Keeping the order may add a request.
            return has_built() and self._ask(name, ORDER) and has_built()
        return has_built()

    def _cause(self, name, event):
        if isinstance(event, events.Hook):
            return Cause.HOOK
        if not isinstance(event, (events.Start, events.Reconfigure)) or event.master != name:
            return Cause.POLL
        if self.world.has_running_copy(name) and not self.world.begins_to_share:
            return Cause.COPY
        return Cause.RETURN if isinstance(event, events.Start) else Cause.POLL

    def _collect(self, name, cause):
        commits = {revision: commit for commit, revision in self._revisions.items()}
        for id_, is_complete, results, *row in self._masters[name].sql(REQUESTS):
            origin = (self.world.configuration(name), self._step, cause)
            configuration, step, first_cause = self._origins.setdefault((name, id_), origin)
            if is_complete:
                assert results in (SUCCESS, SKIPPED), f"request {id_} of {name}: {results}"
                builder, branch, revision, target, is_repeat = row
                self._finished[name, id_] = Request(
                    configuration=configuration,
                    master=name,
                    builder=builder,
                    branch=branch,
                    commit=commits[revision],
                    target=target and json.loads(target)[0],
                    step=step,
                    cause=first_cause,
                    is_built=results == SUCCESS,
                    is_repeat=bool(is_repeat),
                    is_shared=configuration.startswith("the poller"),
                )

    def _ask(self, name, body):
        answer = self._masters[name].ask(body)
        assert not isinstance(answer, tuple), answer[1]
        return answer

    def _wait(self, condition, what):
        def logs():
            ends = (f"--- {one.path}\n{one.log()[-3000:]}" for one in self._masters.values())
            return "\n".join([f"step {self._step}: {what}", *ends])

        wait_until(condition, logs)
