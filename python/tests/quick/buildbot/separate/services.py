"""Change sources and a scheduler, as a site might write them."""

# ruff: noqa: N802
from __future__ import annotations

import contextlib

from buildbot.changes.base import ChangeSource, ReconfigurablePollingChangeSource
from buildbot.schedulers.base import ReconfigurableBaseScheduler
from buildbot.util import poll
from buildbot.util.state import StateMixin
from twisted.internet import defer

SOURCE = "forge"
INTERVAL_S = 86_400
"""Longer than any test, so that only the test or the plug-in starts a poll."""


class Source(StateMixin):
    """Runs the steps that a test gives it. A step is a function of the change source."""

    def __init__(self, name=SOURCE, *, has_state=True, **options):
        super().__init__(name=name, **options)
        self.has_state = has_state
        self.at_activation, self.at_deactivation, self._steps, self._outcomes = [], [], [], []
        self.activations = self.deactivations = self.polls = 0

    def plan(self, *steps):
        """Sets the next poll's steps; returns a list that gets each result, or type of error."""
        self._steps, self._outcomes = list(steps), []
        return self._outcomes

    @defer.inlineCallbacks
    def activate(self):
        self.activations += 1
        if self.has_state:
            yield self.getState("seen", None)
        yield from self._take(self.at_activation)
        yield self.begin()

    @defer.inlineCallbacks
    def deactivate(self):
        yield self.end()
        yield from self._take(self.at_deactivation)
        self.deactivations += 1

    @defer.inlineCallbacks
    def poll(self):
        """Goes on after an error, as Buildbot's pollers do."""
        self.polls += 1
        for step in self._take(self._steps):
            yield step.addErrback(lambda failure: failure.type).addCallback(self._outcomes.append)

    def _take(self, steps):
        taken, steps[:] = list(steps), []
        return (defer.maybeDeferred(step, self) for step in taken)


class Poller(Source, ReconfigurablePollingChangeSource):
    begin = ReconfigurablePollingChangeSource.activate
    end = ReconfigurablePollingChangeSource.deactivate

    def __init__(self, *name, **options):
        super().__init__(*name, pollInterval=INTERVAL_S, **options)


class FragilePoller(Poller):
    """An error ends its poll, and Buildbot's base class logs it."""

    @defer.inlineCallbacks
    def poll(self):
        self.polls += 1
        yield from self._take(self._steps)


class TimerSource(Source, ChangeSource):
    """Polls without Buildbot's base class, so the error of a step reaches the plug-in."""

    @poll.method
    @defer.inlineCallbacks
    def force(self):
        self.polls += 1
        yield from self._take(self._steps)

    def begin(self):
        self.force.start(INTERVAL_S)

    def end(self):
        return self.force.stop()


class Listener(Source, ChangeSource):
    """Handles events in a loop that its activation starts. ``force`` sends it one."""

    _listening = defer.succeed(None)

    def begin(self):
        self._events = defer.DeferredQueue()
        self._listening = defer.ensureDeferred(self._listen())

    def end(self):
        self._listening.cancel()

    def force(self):
        self._events.put(None)

    async def _listen(self):
        with contextlib.suppress(defer.CancelledError):
            while True:
                await self._events.get()
                await self.poll()


class Scheduler(ReconfigurableBaseScheduler):
    """Calls ``handle`` for each change."""

    def __init__(self, handle=lambda: None):
        super().__init__(name="scheduler", builderNames=["b"])
        self._handle = handle

    @defer.inlineCallbacks
    def activate(self):
        yield super().activate()
        yield self.startConsumingChanges()

    def gotChange(self, _change, _important):
        return self._handle()


def add(revision, midway=lambda: None):
    """Adds a change. Buildbot calls ``midway`` before it writes the row."""

    def category(_change):
        midway()

    change = {"revision": revision, "author": "a", "comments": "", "category": category}
    return lambda source: source.master.data.updates.addChange(**change)


def store(value):
    return lambda source: source.setState("seen", value)


def read(source):
    return source.getState("seen", None)


def query(source):
    return source.master.db.builders.getBuilders()


def call(function, *arguments, **options):
    return lambda _source: function(*arguments, **options)


def raising(error=ValueError):
    def step(*_source):
        raise error()

    return step


class Pause(defer.Deferred):
    """A step that lasts until the test ends it."""

    def __call__(self, *_source):
        return self

    def end(self):
        self.callback(None)
