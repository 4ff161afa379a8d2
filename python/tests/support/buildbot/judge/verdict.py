"""Compares the requests of masters with the plugin and on stock, for each configuration.

Timing decides which requests stock collapses. So each of its requests counts as work that it
builds, and the plugin may skip one under the same rule.
"""

from __future__ import annotations

import enum
from collections import Counter, defaultdict
from dataclasses import dataclass

COLLAPSING = "build"
"""The builder with the default ``collapseRequests``. The other one builds each request."""


class Cause(enum.Enum):
    """The kind of event after which a request has appeared."""

    POLL = enum.auto()
    HOOK = enum.auto()
    RETURN = enum.auto()
    """Its master has started. It may find commits on another branch than the one they came to."""
    COPY = enum.auto()
    """Its master has joined a running master that shares its poller, which has seen the commit."""


@dataclass(frozen=True)
class Request:
    """A finished build request. A result lists them in the order in which they have finished."""

    configuration: str
    master: str
    builder: str
    branch: str
    commit: int
    target: str | None
    """The property that the scheduler has set."""
    step: int
    """The index of the event after which it has appeared."""
    cause: Cause
    is_built: bool
    """If not, it was skipped."""
    is_repeat: bool
    """Whether the plugin has requested it, to follow an older commit."""
    is_shared: bool = True
    """Whether its master shares a poller."""

    @property
    def lane(self):
        return self.configuration, self.builder, self.branch

    @property
    def work(self):
        return (*self.lane, self.commit, self.target)

    def __str__(self):
        target = f" for {self.target!r}" if self.target else ""
        where = f"{self.master}, step {self.step}"
        return f"{self.builder} of {self.commit} on {self.branch}{target} ({where})"


def faults(stock, plugin):
    """Returns a line for each way in which the plugin's result is worse than stock's."""
    wanted = [one for one in stock if one.cause is not Cause.COPY]
    built = [one for one in plugin if one.is_built]
    found = {
        "never built": _lost(wanted, plugin),
        "not built on stock": _foreign(wanted, built),
        "built last, and older than on stock": _stale(stock, plugin),
        "built too often": _doubled(wanted, built),
        "unshared, and only on stock": _unmatched(stock, plugin),
        "unshared, and not on stock": _unmatched(plugin, stock),
    }
    return [f"{one.configuration}: {what}: {one}" for what in found for one in found[what]]


def _unmatched(requests, others):
    """A master that shares nothing makes the same requests after the same events."""
    left = Counter((one.work, one.step) for one in others)
    for one in requests:
        left[one.work, one.step] -= 1
        if not one.is_shared and left[one.work, one.step] < 0:
            yield one


def _lost(wanted, plugin):
    def is_done(request):
        if request.is_built or request.builder != COLLAPSING:
            return request.is_built
        later = (one for one in plugin if one.is_built and one.commit >= request.commit)
        return request.lane in {one.lane for one in later}

    def anywhere(request):
        return request.configuration, request.builder, request.commit, request.target

    done = list(filter(is_done, plugin))
    works, commits = {one.work for one in done}, set(map(anywhere, done))
    return [
        one
        for one in wanted
        if one.work not in works and not (one.cause is Cause.RETURN and anywhere(one) in commits)
    ]


def _foreign(wanted, built):
    works = {one.work for one in wanted}
    return [one for one in built if one.work not in works]


def _stale(stock, plugin):
    # A stock master that returns may end with a commit that the others know from another branch.
    known = {one.work for one in plugin}
    on_stock = {one.lane: one.commit for one in stock if one.is_built and one.work in known}
    last = {one.lane: one for one in plugin if one.is_built}
    return [one for lane, one in last.items() if one.commit < on_stock.get(lane, 0)]


def _doubled(wanted, built):
    """Shared pollers build once what stock's find together. Each hook builds on its master."""
    occasions = defaultdict(set)
    for one in wanted:
        occasions[one.work].add((one.step, one.master if one.cause is Cause.HOOK else None))
    counts, last, doubled = Counter(), {}, []
    for one in built:
        follows_older = last.get((one.master, one.lane), one.commit) < one.commit
        last[one.master, one.lane] = one.commit
        if not (one.is_repeat and follows_older):
            counts[one.work] += 1
            if one.work in occasions and counts[one.work] > len(occasions[one.work]):
                doubled.append(one)
    return doubled
