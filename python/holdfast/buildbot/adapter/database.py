"""Buildbot's pool, its connectors (``master.db``) and its updates (``master.data.updates``)."""

from __future__ import annotations

from holdfast.buildbot.adapter.parts import Part, Use

_DB = Part("buildbot.db.connector:DBConnector")
_MODEL = Part("buildbot.db.model:Model")
_POOL = Part("buildbot.db.pool:DBThreadPool")
_STATE = Part("buildbot.db.state:StateConnectorComponent")
_SOURCES = Part("buildbot.db.changesources:ChangeSourcesConnectorComponent")
_BUILDSETS = Part("buildbot.db.buildsets:BuildsetsConnectorComponent")
_SCHEDULERS = Part("buildbot.db.schedulers:SchedulersConnectorComponent")
_BUILD_UPDATES = Part("buildbot.data.builds:Build")
_REQUEST_UPDATES = Part("buildbot.data.buildrequests:BuildRequest")
_WORKER_UPDATES = Part("buildbot.data.workers:Worker")

_DB.uses(Use.SHARED, "configured_db_config upsert")
_MODEL.uses(Use.ALWAYS, "objects object_state masters changesource_masters buildrequest_claims")
_MODEL.uses(Use.SHARED, "scheduler_masters scheduler_changes connected_workers")
_POOL.uses(Use.SHARED, "engine do_with_engine do_with_transaction")
_STATE.uses(Use.SEPARATE, "Thunk")
_REQUEST_UPDATES.uses(Use.ALWAYS, "generateEvent")
Part("buildbot.data.connector:DataConnector").uses(Use.ALWAYS, "rtypes updates")
Part("buildbot.db.base:DBConnectorComponent").uses(Use.ALWAYS, "doBatch ensureLength")

DO = _POOL.hook(Use.ALWAYS, "do(callable, *, **)")
"""Each transaction checks a fence."""
IS_CURRENT = _MODEL.hook(Use.ALWAYS, "is_current()")
"""A master's first query. Buildbot would exit here if the database is unreachable."""

STATE = _DB.hook(Use.SEPARATE, "state")
"""The state of change sources is in the cluster. The replacement has these methods, too."""
_STATE.hook(Use.SEPARATE, "atomicCreateState(objectid, name, thd_create_callback)")
_STATE.hook(Use.SEPARATE, "getObjectId(name, class_name)")
_STATE.hook(Use.SEPARATE, "thdGetObjectId(conn, name, class_name)")
_STATE.hook(Use.SEPARATE, "thdGetState(conn, objectid, name, default)")
_STATE.hook(Use.SEPARATE, "thdSetState(conn, objectid, name, value)")
GET_STATE = _STATE.hook(Use.ALWAYS, "getState(objectid, name, default)")
"""A unit of work reads the state that it has not stored yet."""
SET_STATE = _STATE.hook(Use.ALWAYS, "setState(objectid, name, value)")
"""A unit of work stores its state in its last transaction."""

SOURCES = _DB.hook(Use.SEPARATE, "changesources")
"""The claims of change sources are in the cluster. The replacement has these methods."""
_SOURCES.hook(Use.SEPARATE, "findChangeSourceId(name)")
_SOURCES.hook(Use.SEPARATE, "getChangeSource(changesourceid)")
_SOURCES.hook(Use.SEPARATE, "getChangeSources(active, masterid, _changesourceid)")
_SOURCES.hook(Use.SEPARATE, "setChangeSourceMaster(changesourceid, masterid)")

ADD_CHANGE = Part("buildbot.data.changes:Change").hook(
    Use.ALWAYS,
    """addChange(files, comments, author, committer, revision, when_timestamp, branch, category,
    revlink, properties, repository, codebase, project, src, _test_changeid)""",
)
"""A poll marks its changes, so that the next owner does not add them again."""
INSERT_CHANGE = Part("buildbot.db.changes:ChangesConnectorComponent").hook(
    Use.SEPARATE,
    """addChange(author, committer, files, comments, is_dir, revision, when_timestamp, branch,
    category, revlink, properties, repository, codebase, project, uid, _test_changeid)""",
)
"""A poll's claim is checked right before the insert."""
ADD_BUILDSET = Part("buildbot.data.buildsets:Buildset").hook(
    Use.SHARED,
    """addBuildset(waited_for, scheduler, sourcestamps, reason, properties, builderids,
    external_idstring, rebuilt_buildid, parent_buildid, parent_relationship, priority)""",
)
"""A unit that is repeated does not add its buildsets again."""
INSERT_BUILDSET = _BUILDSETS.hook(
    Use.SHARED,
    """addBuildset(sourcestamps, reason, properties, builderids, waited_for, external_idstring,
    submitted_at, rebuilt_buildid, parent_buildid, parent_relationship, priority)""",
)
"""The scheduler's ledger is written in the same transaction."""
COMPLETE_BUILDSET = _BUILDSETS.hook(Use.SHARED, "completeBuildset(bsid, results, complete_at)")
"""The event for reporters is queued in the same transaction."""
GET_CLASSIFIED = _SCHEDULERS.hook(
    Use.SHARED, "getChangeClassifications(schedulerid, branch, repository, project, codebase)"
)
"""A unit must not see the changes that it has flushed."""
FLUSH_CLASSIFIED = _SCHEDULERS.hook(
    Use.SHARED, "flushChangeClassifications(schedulerid, less_than)"
)
"""A flush belongs to the unit that builds those changes."""

CLAIM_REQUESTS = _REQUEST_UPDATES.hook(Use.ALWAYS, "claimBuildRequests(brids, claimed_at)")
"""The method reads after it writes, so it must not time out in between.

With separate databases, a request that another master has overtaken is skipped here.
"""
COMPLETE_REQUESTS = _REQUEST_UPDATES.hook(
    Use.SHARED, "completeBuildRequests(brids, results, complete_at)"
)
"""The method reads after it writes, so it must not time out in between."""
FINISH_BUILD = _BUILD_UPDATES.hook(Use.ALWAYS, "finishBuild(buildid, results)")
"""The method reads after it writes, so it must not time out in between.

With separate databases, a newer revision may have to follow the build.
"""
STORE_RESULT = Part("buildbot.db.builds:BuildsConnectorComponent").hook(
    Use.SHARED, "finishBuild(buildid, results)"
)
"""The event for reporters is queued in the same transaction."""
SET_BUILD_STATE = _BUILD_UPDATES.hook(Use.ALWAYS, "setBuildStateString(buildid, state_string)")
"""Buildbot does not wait for this write, so it may replace a later one."""
STEP_HAS_LOCKS = Part("buildbot.data.steps:Step").hook(
    Use.STANDBY, "set_step_locks_acquired_at(stepid, locks_acquired_at)"
)
"""Each step waits for this call between taking its locks and running, even without locks."""

SET_MASTER_STATE = Part("buildbot.db.masters:MastersConnectorComponent").hook(
    Use.SHARED, "setMasterState(masterid, active)"
)
"""Reveals that a stock master has declared this master dead."""
WORKER_DISCONNECTED = Part("buildbot.db.workers:WorkersConnectorComponent").hook(
    Use.SHARED, "workerDisconnected(workerid, masterid)"
)
"""All masters learn when a worker's absence began."""
WORKER_MISSING = _WORKER_UPDATES.hook(
    Use.SHARED, "workerMissing(workerid, masterid, last_connection, notify)"
)
"""Only one master reports a missing worker."""

LOG_IN = _WORKER_UPDATES.hook(Use.SHARED, "workerConnected(workerid, masterid, workerinfo)")
"""Buildbot gives the worker to its builders afterwards, so a login must not overtake a logout."""
LOG_OUT = _WORKER_UPDATES.hook(Use.SHARED, "workerDisconnected(workerid, masterid)")
"""Buildbot takes the worker from its builders afterwards, even if it has logged in again."""
SET_WORKER_PAUSED = _WORKER_UPDATES.hook(
    Use.SHARED, "set_worker_paused(workerid, paused, pause_reason)"
)
"""Buildbot does not wait for this write, so it may replace a later one."""
SET_WORKER_GRACEFUL = _WORKER_UPDATES.hook(Use.SHARED, "set_worker_graceful(workerid, graceful)")
"""Buildbot does not wait for this write, so it may replace a later one."""
ENABLE_SCHEDULER = Part("buildbot.data.schedulers:Scheduler").hook(
    Use.SHARED, "schedulerEnable(schedulerid, v)"
)
"""A user's second click must not overtake the first."""
DESCRIBE_BUILDER = Part("buildbot.data.builders:Builder").hook(
    Use.SHARED,
    """updateBuilderInfo(builderid, description, description_format, description_html, projectid,
    tags)""",
)
"""The builds of a virtual builder do not wait for this write."""
