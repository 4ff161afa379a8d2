"""A poller, a step and a git that are controlled by files in a directory, for ``master.cfg``."""

from __future__ import annotations

import json
from pathlib import Path

from buildbot.changes.base import ReconfigurablePollingChangeSource
from buildbot.process.buildstep import BuildStep
from buildbot.process.results import SUCCESS
from buildbot.util.state import StateMixin
from twisted.internet import defer, task

from tests.support.buildbot.stamped import stamp

INBOX = "inbox.json"
"""In the directory above the masters: the changes that the next poll takes and adds."""
HOLD = "hold"
"""While this file is in a master's directory, its step waits."""
HANG = "hang"
"""While this file is in a master's directory, ``git fetch`` hangs there."""
GIT = f"""#!/bin/sh
while [ "$1" = fetch ] && [ -e ../{HANG} ]; do sleep 0.1; done
exec git "$@"
"""


class InboxPoller(ReconfigurablePollingChangeSource, StateMixin):
    """Adds each change in the inbox once. It reads state but stores none."""

    def poll(self):
        return defer.Deferred.fromCoroutine(self._poll())

    async def _poll(self):
        stamp(self.master, self.name, "begin")
        await self.getState("settings", None)
        inbox = Path(self.master.basedir).parent / INBOX
        if inbox.exists():
            changes = json.loads(inbox.read_text())
            inbox.unlink()
            for change in changes:
                await self.master.data.updates.addChange(author="a", comments="c", **change)
        stamp(self.master, self.name, "end")


class Counting(BuildStep):
    """Counts its runs in Buildbot's state."""

    def run(self):
        return defer.Deferred.fromCoroutine(self._run())

    async def _run(self):
        while (Path(self.master.basedir) / HOLD).exists():
            await task.deferLater(self.master.reactor, 0.05)
        state = self.master.db.state
        counter = await state.getObjectId("runs", "Counting")
        await state.atomicCreateState(counter, "first", lambda: self.build.buildid)
        await state.setState(counter, "count", await state.getState(counter, "count", 0) + 1)
        return SUCCESS
