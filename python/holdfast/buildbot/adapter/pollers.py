"""Change sources, and the progress that they keep in memory."""

from __future__ import annotations

from typing import Any

from buildbot.changes import bitbucket, gerritchangesource, github

from holdfast.buildbot.adapter.parts import Hook, Part, Use
from holdfast.buildbot.adapter.services import arguments_of

_POLLING = Part("buildbot.changes.base:ReconfigurablePollingChangeSource")
_BITBUCKET = Part("buildbot.changes.bitbucket:BitbucketPullrequestPoller")
_GERRIT = Part("buildbot.changes.gerritchangesource:GerritChangeSource")
_GERRIT_STREAM = Part("buildbot.changes.gerritchangesource:GerritSshStreamEventsConnector")
_GERRIT_LOG = Part("buildbot.changes.gerritchangesource:GerritHttpEventLogPollerConnector")
_GIT = Part("buildbot.changes.gitpoller:GitPoller")
_GITHUB = Part("buildbot.changes.github:GitHubPullrequestPoller")
_HG = Part("buildbot.changes.hgpoller:HgPoller")
_P4 = Part("buildbot.changes.p4poller:P4Source")
_SVN = Part("buildbot.changes.svnpoller:SVNPoller")

_GIT.sets(Use.POLLER, "lastRev workdir")
_GIT.uses(Use.POLLER, "branches")
_HG.uses(Use.POLLER, "lastRev")
_P4.sets(Use.POLLER, "last_change")
_SVN.sets(Use.POLLER, "last_change")

POLL = _POLLING.hook(Use.ALWAYS, "poll")
"""Buildbot only logs the error of a poll."""
FORCE = _POLLING.hook(Use.ALWAYS, "force()")
"""A request to poll goes to the master that owns the change source."""
BITBUCKET_PULLS = _BITBUCKET.hook(Use.POLLER, "_getChanges()")
"""A poll only logs that it was refused."""
GITHUB_PULLS = _GITHUB.hook(Use.POLLER, "_getPulls()")
"""A poll only logs that it was refused."""
HTTP_GET = Part("buildbot.util.httpclientservice:HTTPSession").hook(Use.ALWAYS, "get")
"""The pollers of GitHub and Gerrit drop the status of the answer."""
GERRIT_STORE_TIME = _GERRIT.hook(Use.POLLER, "_update_last_event_ts()")
"""The hashes of the last events are stored together with their time."""
GERRIT_EVENT = _GERRIT.hook(Use.POLLER, "eventReceived(event)")
"""Each event is delivered only once, so it waits for the database."""
GERRIT_STREAM_START = _GERRIT_STREAM.hook(Use.POLLER, "start_stream_process()")
"""A stream that has failed starts again, even after the deactivation."""
GERRIT_LOG_POLL = _GERRIT_LOG.hook(Use.POLLER, "do_poll()")
"""A poll that runs during the deactivation schedules the next one."""
GERRIT_STREAM_LINE = _GERRIT_STREAM.hook(Use.SHARED, "on_line_received_cb")
"""Each event is handled under the claim."""
GERRIT_LOG_LINES = _GERRIT_LOG.hook(Use.SHARED, "_on_lines_received_cb")
"""Each event is handled under the claim."""
GIT_BRANCH = _GIT.hook(Use.POLLER, "_process_changes(newRev, branch)")
"""Ancestors stand in for the commits that this clone lacks."""
GIT_COMMAND = _GIT.hook(Use.POLLER, "_dovccmd")
"""A poll only logs that ``init`` or ``fetch`` has failed."""
GIT_RECONFIGURE = _GIT.hook(Use.POLLER, "reconfigService")
"""A reconfiguration clears ``lastRev``, so a running poll would skip commits."""
HG_PULL = _HG.hook(Use.POLLER, "_getChanges()")
"""A poll ignores that ``hg pull`` has failed."""
HG_RUN = Part("buildbot.changes.hgpoller").hook(Use.ALWAYS, "runprocess")
"""Only this module sees the exit code of ``hg pull``."""
HG_HEAD = _HG.hook(Use.POLLER, "_getHead(branch)")
"""Revision numbers are valid in one clone only."""
HG_REVISIONS = _HG.hook(Use.POLLER, "_getRevNodeList(revset)")
"""This clone may lack the last revision."""
P4_POLL = _P4.hook(Use.POLLER, "_poll")
"""A poll only logs its error."""
SVN_INFO = _SVN.hook(Use.POLLER, "get_prefix")
"""A poll only logs its error."""
SVN_LOG = _SVN.hook(Use.POLLER, "get_logs")
"""A poll only logs its error."""


@_GERRIT.uses(Use.POLLER, "_stream_connector _poll_connector")
def gerrit_receivers(source: Any) -> list[tuple[Any, Hook]]:
    """Returns the callbacks that get a change source's events, as object and hook."""
    stream, log = source._stream_connector, source._poll_connector
    return [(stream, GERRIT_STREAM_LINE), *([(log, GERRIT_LOG_LINES)] if log else [])]


@_GERRIT.uses(Use.POLLER, "_stream_connector _poll_connector")
def gerrit_starters(source: Any) -> list[tuple[Any, Hook]]:
    """Returns the methods with which a change source asks for events, as object and hook."""
    stream, log = source._stream_connector, source._poll_connector
    return [(stream, GERRIT_STREAM_START), *([(log, GERRIT_LOG_POLL)] if log else [])]


@_GERRIT.uses(Use.POLLER, "_poll_connector")
def gerrit_has_log(source: Any) -> bool:
    """Whether a change source has ``http_url``, where it reads the events that it has missed."""
    # The connector is made when the change source starts.
    return source._poll_connector is not None or bool(arguments_of(source)[1].get("http_url"))


@_GERRIT.uses(Use.POLLER, "_oid")
@_GERRIT.sets(Use.POLLER, "_last_event_ts _last_event_ts_saved _last_second_event_hashes")
@_GERRIT.uses(Use.POLLER, "_last_second_events _queued_stream_events _stream_activity_watchdog")
@Part("buildbot.util.watchdog:Watchdog").sets(Use.ALWAYS, "_delayed_call")
async def gerrit_load(source: Any) -> None:
    """Reads the progress again. Buildbot reads it only when the change source is configured."""
    state = source.master.db.state
    last = await state.getState(source._oid, "last_event_ts", None)
    source._last_event_ts = source._last_event_ts_saved = last
    source._last_second_event_hashes = await state.getState(source._oid, "last_event_hashes", None)
    source._last_second_events.clear()
    source._queued_stream_events.clear()
    # After a deactivation, the watchdog keeps its cancelled timer and fails on every stream line.
    source._stream_activity_watchdog._delayed_call = None


@_GERRIT.uses(Use.POLLER, "_oid _last_second_events _last_second_event_hashes")
async def gerrit_store_hashes(source: Any) -> None:
    """Stores the hashes of the events of the last second."""
    events = [gerritchangesource.build_gerrit_event_hash(one) for one in source._last_second_events]
    hashes = [*(source._last_second_event_hashes or ()), *events]
    await source.master.db.state.setState(source._oid, "last_event_hashes", hashes)


@_GERRIT.sets(Use.POLLER, "_last_event_ts_saved")
def gerrit_mark_unsaved(source: Any) -> None:
    """Makes the next event store the progress."""
    source._last_event_ts_saved = None


@_GIT.uses(Use.POLLER, "_dovccmd")
async def run_git(poller: Any, command: str, args: list[str], stdin: str | None) -> str:
    """Runs Git in a poller's clone; returns what it has printed."""
    more = {} if stdin is None else {"initial_stdin": stdin}
    printed: str = await poller._dovccmd(command, args, path=poller.workdir, **more)
    return printed


@_HG.uses(Use.POLLER, "_setCurrentRev")
async def hg_set_last(poller: Any, branch: str, revision: str) -> None:
    """Stores the last revision of a branch."""
    await poller._setCurrentRev(revision, branch)


@_GITHUB.uses(Use.POLLER, "db_class_name")
@_BITBUCKET.uses(Use.POLLER, "db_class_name")
def pull_objects(poller: Any) -> list[tuple[str, str]]:
    """Returns name and class of the object with a poller's pull requests, if it has one."""
    if isinstance(poller, github.GitHubPullrequestPoller):
        return [(f"{poller.owner}/{poller.repo}", poller.db_class_name)]
    if isinstance(poller, bitbucket.BitbucketPullrequestPoller):
        return [(f"{poller.owner}/{poller.slug}#{poller.branch}", poller.db_class_name)]
    return []


@_GITHUB.uses(Use.POLLER, "_http")
@_GERRIT_LOG.uses(Use.POLLER, "_http")
def session_of(poller: Any) -> Any:
    """Returns the HTTP session of GitHub's poller, or of the connector to Gerrit's log."""
    return poller._http
