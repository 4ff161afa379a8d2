"""What happens to a repository and its masters. Commits are numbered in the order of creation."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase

MASTERS = ("a", "b", "c")
BRANCHES = ("main", "release")
POLLERS = {
    "main": ("branches=['main']", "refs/heads/main"),
    "release": ("branches=['release']", "refs/heads/release"),
    "both": ("branches=['main', 'release']", "refs/heads/*"),
    "all": ("branches=True", "refs/heads/*"),
    "default": ("branches=None", "refs/heads/main"),
    "function": ("branches=lambda ref: ref.endswith('/release')", "refs/heads/release"),
    "main-pattern": ("branches=re.compile('.*/main').match", "refs/heads/main"),
    "release-pattern": ("branches=re.compile('.*/release').match", "refs/heads/release"),
    "tags": ("only_tags=True", "refs/tags/*"),
}
"""The argument of each GitPoller, and the refs that it selects."""
EVENTS = 22
"""The length of a drawn history, before all masters return."""


@dataclass(frozen=True)
class Setup:
    """A ``master.cfg``. Each has the builders ``build`` and ``deploy``."""

    poller: str | None
    target: str = "site"
    """A property of the scheduler of ``deploy``, and of both builders."""
    is_picky: bool = False
    """Whether the schedulers want only the hooks of odd commits. Not with a poller."""
    is_shared: bool = True
    """Whether ``share`` names the poller."""
    has_plugin: bool = True
    name: str | None = None
    """The poller's name. None: one for each shared kind of poller, and otherwise its URL."""
    login: str | None = None
    """A token in the poller's URL, which is then its name."""
    env: str = ""
    """An entry in the builders' ``env``."""
    category: str | None = None
    """The poller's category."""

    @property
    def shares(self):
        return self.poller is not None and self.is_shared and self.has_plugin


@dataclass(frozen=True)
class Commit:
    branch: str
    count: int = 1


@dataclass(frozen=True)
class Amend:
    """A force push that replaces the last commit."""

    branch: str


@dataclass(frozen=True)
class FastForward:
    branch: str
    to: str


@dataclass(frozen=True)
class Tag:
    branch: str


@dataclass(frozen=True)
class Hook:
    """Tells masters of the last commit of a branch."""

    branch: str
    masters: str


@dataclass(frozen=True)
class Start:
    """Starts a new master with a setup, or a known one, by default with the setup that it has."""

    master: str
    setup: Setup | None = None


@dataclass(frozen=True)
class Reconfigure:
    master: str
    setup: Setup


@dataclass(frozen=True)
class Kill:
    master: str
    then: Amend | None = None
    """Comes before any other master takes over, so that its clone lacks the replaced commit."""


@dataclass(frozen=True)
class Stop:
    master: str


@dataclass(frozen=True)
class WorkerLeaves:
    master: str


@dataclass(frozen=True)
class WorkerHangs:
    """Builds start, and end only when the worker returns."""

    master: str


@dataclass(frozen=True)
class WorkerReturns:
    master: str


@dataclass(frozen=True)
class Backup:
    pass


@dataclass(frozen=True)
class Restore:
    pass


@dataclass(frozen=True)
class ClusterFails:
    pass


@dataclass(frozen=True)
class ClusterReturns:
    pass


class World:
    """The state after some events."""

    def __init__(self):
        self.parents = {1: None, 2: 1, 3: 2, 4: 3}
        self.refs = {"refs/heads/main": 4, "refs/heads/release": 2, "refs/tags/v00": 1}
        self.setups = {}
        self.running = set()
        self.without_worker = set()
        self.has_cluster = True
        self.begins_to_share = False
        """Whether the last event has made a master share a poller that it had for itself."""

    def tip(self, branch):
        return self.refs[f"refs/heads/{branch}"]

    def polled_by(self, master):
        """The refs that a master's poller selects, with their commits."""
        pattern = POLLERS[self.setups[master].poller][1]
        return {ref: commit for ref, commit in self.refs.items() if fnmatchcase(ref, pattern)}

    def configuration(self, master):
        """Equal for masters that share their work."""
        setup = self.setups[master]
        return f"the poller {setup.poller!r}" if setup.shares else f"the master {master}"

    def has_running_copy(self, master):
        others = map(self.configuration, self.running - {master})
        return self.configuration(master) in others

    def is_behind(self, branch, other):
        """Whether a branch can be fast-forwarded to another one."""
        commit = self.parents[self.tip(other)]
        while commit not in (None, self.tip(branch)):
            commit = self.parents[commit]
        return commit is not None

    def apply(self, event):
        self.begins_to_share = False
        if isinstance(event, Commit):
            for _ in range(event.count):
                self._commit(event.branch, self.tip(event.branch))
        elif isinstance(event, Amend):
            self._commit(event.branch, self.parents[self.tip(event.branch)])
        elif isinstance(event, FastForward):
            assert self.is_behind(event.branch, event.to)
            self.refs[f"refs/heads/{event.branch}"] = self.tip(event.to)
        elif isinstance(event, Tag):
            # A poll takes the tags by name, which must be the order of their creation.
            self.refs[f"refs/tags/v{len(self.refs):02}"] = self.tip(event.branch)
        elif isinstance(event, (Start, Reconfigure)):
            before = self.setups.get(event.master, event.setup)
            self.setups[event.master] = event.setup or before
            self.begins_to_share = self.setups[event.master].shares and not before.shares
            self.running.add(event.master)
        elif isinstance(event, Kill):
            self.running.remove(event.master)
            self.apply(event.then)
        elif isinstance(event, Stop):
            self.running.remove(event.master)
        elif isinstance(event, (WorkerLeaves, WorkerHangs)):
            self.without_worker.add(event.master)
        elif isinstance(event, WorkerReturns):
            self.without_worker.remove(event.master)
        elif isinstance(event, (ClusterFails, ClusterReturns)):
            self.has_cluster = isinstance(event, ClusterReturns)

    def _commit(self, branch, parent):
        commit = self.refs[f"refs/heads/{branch}"] = len(self.parents) + 1
        self.parents[commit] = parent


def draw(seed):
    """Returns a history, at whose end all masters run and have their workers."""
    return _Author(random.Random(seed)).write()


def listing(history):
    """Returns one numbered line for each event."""
    return "\n".join(f"{step:3}  {event}" for step, event in enumerate(history))


class _Author:
    """Leaves out the events after which the plugin differs from stock on purpose.

    - No shared source polls in an outage, and a later poll cannot see what has come and gone, or
      which branch had a commit first. So an outage has no force push, fast-forward or new poller.
    - A master that joins a dead or former poller continues its progress, where stock has none.
    - A master is not reconfigured while it has requests, which no other master would build.
    """

    def __init__(self, chance):
        self._chance = chance
        self._world = World()
        self._history = []
        pollers = chance.sample(sorted(POLLERS), 3)
        is_alike = chance.random() < 0.5
        self._polling = [Setup(one, "site" if is_alike else one) for one in pollers]
        self._unshared = [replace(one, is_shared=False) for one in self._polling]
        self._used = set()
        self._hooked = set(chance.sample(MASTERS, chance.choice([0, 2, 3])))

    def write(self):
        world = self._world
        if self._chance.random() < 0.5:
            self._add(Commit("release", 2), Tag("release"))
        self._add(Start("a", self._polling[0]))
        self._add_master()
        while len(self._history) < EVENTS:
            self._push()
            self._disturb()
        self._push()
        for master in sorted(world.setups.keys() - world.running):
            self._add(Start(master))
        for master in sorted(world.without_worker):
            self._add(WorkerReturns(master))
        return tuple(self._history)

    def _add(self, *events):
        for event in events:
            self._world.apply(event)
            self._history.append(event)
            self._used.update(self._world.setups.values())

    def _pollers_of(self, refs):
        setups = self._world.setups.values()
        return sum(one.poller is not None and POLLERS[one.poller][1] == refs for one in setups)

    def _branch(self):
        weights = [1 + 3 * self._pollers_of(f"refs/heads/{one}") for one in BRANCHES]
        return self._chance.choices(BRANCHES, weights)[0]

    def _push(self):
        chance, world = self._chance, self._world
        branch = self._branch()
        [other] = set(BRANCHES) - {branch}
        options = {Commit(branch): 3, Commit(branch, 2): 1}
        if world.has_cluster:
            options[Amend(branch)] = 2
            options[FastForward(branch, other)] = 8 * world.is_behind(branch, other)
        self._add(*chance.choices(list(options), list(options.values())))
        if chance.random() < (0.7 if self._pollers_of("refs/tags/*") else 0.1):
            self._add(Tag(branch))
        hooked = "".join(sorted(self._hooked & world.running))
        if hooked and chance.random() < 0.5:
            self._add(Hook(branch, hooked))

    def _disturb(self):
        chance, world = self._chance, self._world
        running = sorted(world.running)
        options = [(1, self._outage)]
        if len(world.setups) < len(MASTERS):
            options.append((2, self._add_master))
        events = [(3, Start(one)) for one in sorted(world.setups.keys() - world.running)]
        for master in running:
            kill = Kill(master, chance.choice([None, Amend(self._branch())]))
            if master in world.without_worker:
                events += [(6, kill), (1, WorkerReturns(master))]
                continue
            events += [(1, kill), (0.8, WorkerLeaves(master)), (0.8, WorkerHangs(master))]
            if world.setups[master].poller is not None:
                setups = self._joinable() if world.setups[master].shares else self._unshared
                others = [one for one in setups if one != world.setups[master]]
                events += [(2 / len(others), Reconfigure(master, one)) for one in others]
        options += [(weight, lambda one=one: self._add(one)) for weight, one in events]
        weights, acts = zip(*options)
        chance.choices(acts, weights)[0]()

    def _joinable(self):
        world = self._world
        alive = {world.setups[one] for one in world.running}
        return [one for one in self._polling if one in alive or one not in self._used]

    def _add_master(self):
        chance, world = self._chance, self._world
        master = MASTERS[len(world.setups)]
        options = {one: 4 if one in world.setups.values() else 1 for one in self._joinable()}
        options.update(dict.fromkeys(self._unshared, 0.7))
        if master in self._hooked:
            options.update({Setup(None): 0.5, Setup(None, master, is_picky=True): 0.5})
        self._add(Start(master, *chance.choices(list(options), list(options.values()))))

    def _outage(self):
        self._add(ClusterFails())
        self._push()
        if self._world.running and self._chance.random() < 0.3:
            master = self._chance.choice(sorted(self._world.running))
            self._add(Kill(master), Start(master))
        self._add(ClusterReturns())
