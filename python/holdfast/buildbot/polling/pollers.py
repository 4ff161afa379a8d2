"""Adapts pollers of Buildbot 4.3.0 whose progress another master could not continue.

Most pollers keep their progress in Buildbot's state, in terms that are valid on every master, and
read it when they are activated. These pollers differ:

- *GitPoller* stores commits that another clone may lack; see :mod:`.ancestry`.
- *HgPoller* stores revision numbers, which are valid in one clone only.
- *P4Source* and *SVNPoller* keep the last revision in memory or in a local file.
- *GerritChangeSource* reads its state when it is configured, possibly long before it is activated,
  and stores a part of it only when it stops. Its timers can outlast its deactivation.

Most pollers also only log a poll that fails. Their adapters report it, so another master can try.
"""

from __future__ import annotations

import functools
import inspect
import os
from contextvars import ContextVar, copy_context
from http import HTTPStatus
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Callable

from buildbot.changes import hgpoller
from buildbot.changes.base import ReconfigurablePollingChangeSource
from buildbot.changes.bitbucket import BitbucketPullrequestPoller
from buildbot.changes.gerritchangesource import GerritChangeSource
from buildbot.changes.github import GitHubPullrequestPoller
from buildbot.changes.gitpoller import GitError, GitPoller
from buildbot.changes.hgpoller import HgPoller
from buildbot.changes.p4poller import P4Source
from buildbot.changes.pb import PBChangeSource
from buildbot.changes.svnpoller import SVNPoller
from buildbot.util import runprocess
from buildbot.util.service import ClusteredBuildbotService
from twisted.internet import task
from twisted.internet.defer import Deferred, maybeDeferred

from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.core.claim import ClaimLost
from holdfast.buildbot.core.logins import without_logins
from holdfast.buildbot.core.notes import note
from holdfast.buildbot.core.outage import PAUSE_S, Withheld, cause_of, is_our_outage
from holdfast.buildbot.core.timers import steady
from holdfast.buildbot.polling import ancestry
from holdfast.buildbot.polling.poll_times import failure_of
from holdfast.errors import HoldfastError

if TYPE_CHECKING:
    from collections.abc import Awaitable

    from twisted.python.failure import Failure

    from holdfast.buildbot.adapter.parts import Hook

Call = Callable[..., Any]

HASH_DIGITS = 40
"""Length of a changeset's hash in Mercurial."""
_hg_results: ContextVar[list[Any]] = ContextVar("holdfast_hg_results")
"""Gets the results of the commands of a pull."""


class Poller:
    """Adapts one change source. Most need no adaptation and use this base class.

    The coroutines run in the context of a poll, so that they can store state.
    """

    def __init__(self, service: Any) -> None:
        self.service = service
        self._patches = Patches()
        self._failure: str | None = None
        self.on_poll: Callable[[str | None], None] = lambda _failure: None
        """Gets the outcome of each poll that a listening source makes by itself."""
        if isinstance(service, ReconfigurablePollingChangeSource):
            self._patches.wrap(service, adapter.pollers.POLL, self._poll)

    def take_failure(self) -> str | None:
        """Returns and clears the cause of a failed poll that Buildbot has only logged."""
        failure, self._failure = self._failure, None
        return failure

    async def activating(self) -> None:
        """Called before Buildbot activates the change source, which this master owns."""

    async def polled(self) -> None:
        """Called after a poll in which nothing was refused."""

    def receivers(self) -> list[tuple[Any, Hook]]:
        """Returns the callbacks that handle events and store progress, as object and hook."""
        return []

    def remove(self) -> None:
        """Restores the change source."""
        self._patches.undo()

    def _poll(self, poll: Call) -> Any:
        def failed(failure: Failure) -> Failure:
            self._failure = failure_of(failure.value)
            return failure

        # A site may call its own plain `poll` too, so that stays plain.
        try:
            result = poll()
        except Exception as error:
            self._failure = failure_of(error)
            raise
        if inspect.iscoroutine(result):
            result = Deferred.fromCoroutine(result)
        return result.addErrback(failed) if isinstance(result, Deferred) else result

    async def _needed(self, what: str, step: Call, /, *args: Any, **kwargs: Any) -> Any:
        """Runs a step without which a poll finds nothing. A site's poller may repeat it."""
        self._failure = None
        try:
            return await step(*args, **kwargs)
        except Exception:
            self._failure = f"{what} failed"
            raise

    async def _request(self, get: Call, /, *args: Any, **kwargs: Any) -> Any:
        """As :meth:`_needed`, for an HTTP request."""
        response = await self._needed("a request", get, *args, **kwargs)
        if response.code != HTTPStatus.OK:
            self._failure = f"a request got the status {response.code}"
        return response


class _Bitbucket(Poller):
    def __init__(self, service: Any) -> None:
        super().__init__(service)
        self._patches.wrap(service, adapter.pollers.BITBUCKET_PULLS, self._request)


class _GitHub(Poller):
    def __init__(self, service: Any) -> None:
        super().__init__(service)
        self._patches.wrap(service, adapter.pollers.GITHUB_PULLS, self._pulls)

    async def _pulls(self, pulls: Callable[[], Any]) -> Any:
        # Each reconfiguration makes a new session.
        patches, session = Patches(), adapter.pollers.session_of(self.service)
        patches.wrap(session, adapter.pollers.HTTP_GET, self._request)
        try:
            return await pulls()
        finally:
            patches.undo()


class _Gerrit(Poller):
    """Stores the hashes of the last events together with their time.

    Buildbot stores them only when the change source is deactivated, and deletes them if no event
    has arrived since its activation. The last event would then be added again.

    Buildbot also stores the time of an event before it adds the change, and would drop the change
    if the cluster or the database does not answer. Each event is delivered only once.

    Buildbot's deactivation leaves the timers of a failed stream and of a running poll. The change
    source would then go on adding every event, beside its next owner.
    """

    def __init__(self, service: Any) -> None:
        super().__init__(service)
        self._patches.wrap(service, adapter.pollers.GERRIT_STORE_TIME, self._store_if_possible)
        self._patches.wrap(service, adapter.activity.DEACTIVATE, self._deactivate)
        self._patches.wrap(service, adapter.pollers.GERRIT_EVENT, self._insist)
        self._may_listen = False
        self._restrained: list[Any] = []
        """The connectors that obey ``_may_listen``. Buildbot makes them when it is configured."""

    def receivers(self) -> list[tuple[Any, Hook]]:
        return adapter.pollers.gerrit_receivers(self.service)

    async def activating(self) -> None:
        await adapter.pollers.gerrit_load(self.service)
        self._let_listen(True)

    async def _deactivate(self, deactivate: Callable[[], Any]) -> None:
        self._let_listen(False)
        await self._then_store(deactivate)

    def _let_listen(self, may_listen: bool) -> None:
        self._may_listen = may_listen
        for connector, hook in adapter.pollers.gerrit_starters(self.service):
            if connector not in self._restrained:
                self._restrained.append(connector)
                self._patches.wrap(connector, hook, self._start_if_allowed)
                if hook is adapter.pollers.GERRIT_LOG_POLL:
                    session = adapter.pollers.session_of(connector)
                    self._patches.wrap(session, adapter.pollers.HTTP_GET, self._read_log)

    async def _read_log(self, get: Call, /, *args: Any, **kwargs: Any) -> Any:
        """The log stands in for a stream that fails. Without the log, the stream's events wait."""
        try:
            return await self._request(get, *args, **kwargs)
        finally:
            self.on_poll(self.take_failure())

    def _start_if_allowed(self, start: Callable[[], Any]) -> Any:
        return start() if self._may_listen else None

    async def _insist(self, receive: Callable[[Any], Any], event: Any) -> Any:
        """Handles an event, waiting for the database as long as the change source is active."""
        service = self.service
        is_first = True
        while True:
            try:
                return await maybeDeferred(receive, event)
            except Exception as error:
                if not (is_our_outage(error) and service.active):
                    raise
                if is_first:
                    note(f"{service.name!r}: an event waits for the database: {cause_of(error)}")
                is_first = False
            await task.deferLater(steady(service.master.reactor), PAUSE_S)

    async def _store_if_possible(self, store_time: Callable[[], Any]) -> None:
        try:
            await self._then_store(store_time)
        except ClaimLost:
            raise
        except HoldfastError as error:
            note(f"{self.service.name!r}: its progress is stored with the next event: {error}")
            adapter.pollers.gerrit_mark_unsaved(self.service)

    async def _then_store(self, function: Callable[[], Any]) -> None:
        await function()
        await adapter.pollers.gerrit_store_hashes(self.service)


class _Git(Poller):
    """Stores ancestors of the commits in ``lastRev``, to stand in for commits the clone lacks."""

    def __init__(self, service: Any) -> None:
        super().__init__(service)
        self._ancestry = ancestry.Ancestry(service, {})
        self._tips: dict[str, str] = {}
        """The value of ``lastRev`` for which the ancestors are stored."""
        self._moved: dict[str, None] = {}
        """The branches that have moved since the ancestors were stored."""
        self._stand_ins: dict[str, list[str]] | None = None
        """The stand-in commits of the running poll, by branch.

        None until a branch has new commits.
        """
        self._patches.wrap(service, adapter.pollers.GIT_BRANCH, self._process_branch)
        self._patches.wrap(service, adapter.pollers.GIT_RECONFIGURE, self._keep_last)
        self._patches.wrap(service, adapter.pollers.GIT_COMMAND, self._run_git)

    async def _run_git(self, run: Call, command: str, *args: Any, **kwargs: Any) -> Any:
        if command in ("init", "fetch"):
            return await self._needed(f"git {command}", run, command, *args, **kwargs)
        return await run(command, *args, **kwargs)

    async def _keep_last(self, reconfigure: Call, *args: Any, **kwargs: Any) -> None:
        """Keeps ``lastRev``: a reconfiguration clears it, so a running poll would skip commits."""
        service, last = self.service, self.service.lastRev

        def restore() -> None:
            if service.lastRev is None and adapter.activity.is_executing(service.doPoll):
                service.lastRev = last

        reconfiguring = maybeDeferred(reconfigure, *args, **kwargs)
        # Restore before it finishes, too: if the interval changed, it waits for the poll.
        restore()
        await reconfiguring
        restore()

    async def activating(self) -> None:
        # Not during a poll: GitPoller skips the commits of a branch whose processing fails.
        stored = await self.service.getState(ancestry.KEY, {})
        self._ancestry = ancestry.Ancestry(self.service, stored if isinstance(stored, dict) else {})
        self._tips, self._stand_ins = {}, None

    async def polled(self) -> None:
        service = self.service
        self._stand_ins = None
        if not service.lastRev or service.lastRev == self._tips:
            return
        tips = dict(service.lastRev)
        if not service.doPoll.running:
            # The poll was stopped early, and lastRev lacks the branches that it has not reached.
            known = self._ancestry.stored
            tips = {**{branch: known[branch][: ancestry.DIGITS] for branch in known}, **tips}
        try:
            value = await self._ancestry.following(tips, self._moved)
        except (GitError, OSError) as error:
            note(f"{service.name!r}: the ancestors of its branches are not stored yet: {error}")
            return
        if value != self._ancestry.stored:
            await service.setState(ancestry.KEY, value)
        self._ancestry.stored, self._tips, self._moved = value, tips, {}

    async def _process_branch(self, process: Call, newRev: str, branch: str) -> None:  # noqa: N803
        last = self.service.lastRev or {}
        if last.get(branch) != newRev:
            self._moved[branch] = None
        if self._stand_ins is None and last and newRev not in last.values():
            self._stand_ins = await self._find_stand_ins(last)
        # Buildbot excludes all values of lastRev. No branch has a space in its name.
        more = {f" {one}": one for found in (self._stand_ins or {}).values() for one in found}
        last.update(more)
        try:
            await maybeDeferred(process, newRev, branch)
        except (ClaimLost, Withheld) as error:
            # GitPoller would also continue, but log a traceback. The poll's progress is not stored.
            note(f"{self.service.name!r}: {branch!r} is left to the next owner: {error}")
        finally:
            for key in more:
                last.pop(key, None)
            if self._stand_ins is not None:
                # Buildbot has replaced the commit that they stand in for.
                self._stand_ins.pop(branch, None)

    async def _find_stand_ins(self, last: dict[str, str]) -> dict[str, list[str]]:
        name = self.service.name
        try:
            found = await self._ancestry.stand_ins(last)
        except (GitError, OSError) as error:
            note(f"{name!r}: cannot check its clone, and may add old commits again: {error}")
            return {}
        for branch in found:
            note(f"{name!r}: this clone lacks {last[branch]} of {branch!r}; using its ancestors")
        return found


class _Numbered(Poller):
    """Keeps ``last_change``, a number that the server assigns, in Buildbot's state."""

    def __init__(self, service: Any) -> None:
        super().__init__(service)
        # The poller may have run without the plug-in.
        self._last: int | None = service.last_change
        self._stored: int | None = None
        steps = {"svn info": adapter.pollers.SVN_INFO, "svn log": adapter.pollers.SVN_LOG}
        if isinstance(service, P4Source):
            steps = {"p4": adapter.pollers.P4_POLL}
        for what, hook in steps.items():
            self._patches.wrap(service, hook, functools.partial(self._needed, what))

    async def activating(self) -> None:
        state = self.service.master.db.state
        self._stored = await state.getState(await self._object(), "last_change", None)
        known = [last for last in (self._stored, self._last) if last is not None]
        # Ignore the poller's own value: the changes up to it may have been refused.
        self.service.last_change = self._last = max(known, default=None)

    async def polled(self) -> None:
        self._last = self.service.last_change
        if self._last != self._stored:
            state = self.service.master.db.state
            await state.setState(await self._object(), "last_change", self._last)
            self._stored = self._last

    def _object(self) -> Deferred[int]:
        name, kind = self.service.name, type(self.service).__name__
        found: Deferred[int] = self.service.master.db.state.getObjectId(name, kind)
        return found


class _Mercurial(Poller):
    """Makes an HgPoller use hashes instead of the revision numbers of its clone."""

    def __init__(self, service: Any) -> None:
        super().__init__(service)
        listing = getattr(service, adapter.pollers.HG_REVISIONS.name)
        self._list: Call = lambda revset: maybeDeferred(listing, revset)
        self._patches.wrap(service, adapter.pollers.HG_HEAD, self._head)
        self._patches.wrap(service, adapter.pollers.HG_REVISIONS, self._revisions)
        self._patches.wrap(service, adapter.pollers.HG_PULL, self._pull)
        if hgpoller.runprocess is runprocess:
            # Never undone, because all pollers share the module.
            Patches().set(hgpoller, adapter.pollers.HG_RUN, SimpleNamespace(run_process=_run_hg))

    async def _pull(self, pull: Callable[[], Any]) -> None:
        context, results = copy_context(), list[Any]()
        context.run(_hg_results.set, results)
        await context.run(pull)
        self._failure = "hg pull failed" if any(isinstance(x, int) and x for x in results) else None

    async def _head(self, get_head: Call, branch: str) -> str | None:
        head = await get_head(branch)
        if head is None:
            return None
        last = self.service.lastRev.get(branch)
        if last is not None and len(last) < HASH_DIGITS:
            await self._translate(branch, last)
        [[_, node]] = await self._list(head)
        return str(node)

    async def _translate(self, branch: str, number: str) -> None:
        """Replaces a revision number that was stored without the plugin and is valid here."""
        found = await self._list(f"present({number})")
        if found:
            await adapter.pollers.hg_set_last(self.service, branch, found[0][1])
        else:
            note(f"{self.service.name!r}: unknown revision {number}, starting at the newest one")
            del self.service.lastRev[branch]

    async def _revisions(
        self, list_: Callable[[str], Awaitable[list[list[str]]]], revset: str
    ) -> list[list[str]]:
        last, is_range, head = revset.partition("::")
        if not is_range:
            return await list_(revset)
        found = await list_(f"present({last})::{head}")
        if not found and not await self._list(f"present({last})"):
            # The last revision was removed from the repository, or could not be pulled.
            await self._reach()
        return found

    async def _reach(self) -> None:
        """Raises ``OSError`` if the repository cannot be reached."""
        service = self.service
        command = [service.hgbin, "identify", "--id", service.repourl]
        code = await runprocess.run_process(
            service.master.reactor,
            command,
            env=os.environ,
            collect_stdout=False,
            collect_stderr=False,
        )
        if code != 0:
            what = f"{service.repourl} cannot be reached: {command} ended with {code}"
            raise OSError(without_logins(what))


def _run_hg(*args: Any, **kwargs: Any) -> Any:
    results = _hg_results.get([])

    def ended(result: Any) -> Any:
        results.append(result)
        return result

    return runprocess.run_process(*args, **kwargs).addCallback(ended)


_KINDS = (
    (BitbucketPullrequestPoller, _Bitbucket),
    (GitHubPullrequestPoller, _GitHub),
    (GitPoller, _Git),
    (HgPoller, _Mercurial),
    (P4Source, _Numbered),
    (SVNPoller, _Numbered),
    (GerritChangeSource, _Gerrit),
)


def can_catch_up(service: Any) -> bool:
    """Whether the next owner of a change source finds what has happened during a handover."""
    if isinstance(service, GerritChangeSource):
        return adapter.pollers.gerrit_has_log(service)
    return isinstance(service, ClusteredBuildbotService) and not isinstance(service, PBChangeSource)


def poller_of(service: ClusteredBuildbotService) -> Poller:
    """Returns the adapter for a change source."""
    for kind, poller in _KINDS:
        if isinstance(service, kind):
            return poller(service)
    return Poller(service)
