"""The private and undocumented parts of Buildbot that the plug-in uses.

A later Buildbot may change them without notice. So the parts that a configuration needs are checked
when it is loaded, and a missing one is an error of ``buildbot checkconfig`` and of the start.

Each entry is ``module:Class``, below ``buildbot``, with the attributes that are used.
"""

from __future__ import annotations

import dis
import importlib
import inspect
from typing import TYPE_CHECKING, Any, TypeVar

import buildbot

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

T = TypeVar("T")

ADVICE = "Use Buildbot 4.3 with SQLAlchemy 2, or a later release of Holdfast"
_BOTH = {
    "config.master:MasterConfig": "load_services",
    "data.buildrequests:BuildRequest": "generateEvent",
    "data.connector:DataConnector": "rtypes updates",
    "data.masters:Master": "_masterDeactivatedHousekeeping",
    "db.base:DBConnectorComponent": "doBatch ensureLength",
    "db.buildrequests:BuildRequestsConnectorComponent": "_unclaim_buildrequests_for_master",
    "db.model:Model": "objects object_state masters changesource_masters buildrequest_claims",
    "db.pool:DBThreadPool": "do",
    "master:BuildMaster": "initLock change_svc scheduler_manager",
    "mq.connector:MQConnector": "classes setup",
    "util.watchdog:Watchdog": "_delayed_call",
    "util.poll:_Descriptor": "__get__",
    "util.poll:Poller": "fn running _currently_executing _run_complete_deferreds",
    "util.service:BuildbotServiceManager": "get_service_config reconfigServiceWithBuildbotConfig",
    "util.service:BuildbotService": "_config_args _config_kwargs",
    "util.service:ClusteredBuildbotService": """serviceid _activityPollCall _activityPollDeferred
        _startActivityPolling _stopActivityPolling _unclaimService""",
}
SEPARATE = (
    _BOTH,
    {
        "db.state:StateConnectorComponent": "Thunk thdGetObjectId thdGetState thdSetState",
        "master:BuildMaster": "masterHeartbeatService",
    },
)
SHARED = (
    _BOTH,
    {
        "changes.gerritchangesource:GerritHttpEventLogPollerConnector": "_on_lines_received_cb",
        "changes.gerritchangesource:GerritSshStreamEventsConnector": "on_line_received_cb",
        "data.masters:Master": "masterStopped expireMasters",
        "db.connector:DBConnector": "configured_db_config upsert",
        "db.model:Model": "scheduler_masters scheduler_changes connected_workers",
        "db.pool:DBThreadPool": "engine do_with_engine do_with_transaction",
        "mq.simple:SimpleMQ": "qrefs invokeQref",
        "process.botmaster:BotMaster": "brd getBuilderById",
        "process.build:Build": """stopBuild buildFinished stopped finished stopped_reason steps
            executedSteps terminate text conn env sources _locks_to_acquire""",
        "process.buildrequest:BuildRequest": "waitedFor",
        "process.buildrequestdistributor:BuildRequestDistributor": """maybeStartBuildsOn
            _maybeStartBuildsOnBuilder""",
        "process.properties:Properties": "_used_secrets runtime",
        "reporters.base:ReporterBase": "_got_event _event_consumers",
        "reporters.irc:IrcStatusFactory": "shutdown p",
        "schedulers.base:ReconfigurableBaseScheduler": """_enable_consumer _enabledCallback
            startConsumingEnableEvents _changeCallback _change_consumption_lock""",
        "schedulers.basic:BaseBasicScheduler": "_stable_timers stableTimerFired",
        "schedulers.dependent:Dependent": """_cached_upstream_bsids _removeUpstreamBuildsets
            _updateCachedUpstreamBuilds""",
        "schedulers.timed:Timed": "_actuate actuateAtTimer _lastCodebases",
        "schedulers.timed:NightlyTriggerable": "_lastTrigger",
        "schedulers.triggerable:Triggerable": "_waiters _buildset_complete_cb",
        "util.service:ClusteredBuildbotService": "_claimService _getServiceId",
        "worker.base:AbstractWorker": "missing_timer startMissingTimer workerforbuilders",
        # SQLAlchemy 2.
        "/sqlalchemy:Connection": "_commit_impl _rollback_to_savepoint_impl",
    },
)
STANDBY = {
    "locks:RealMasterLock": "lockName maxCount owners waiting _find_waiting _tryWakeUp",
    "machine.latent:AbstractLatentMachine": "state _stop",
    "master:BuildMaster": "pbmanager msgmanager masterHeartbeatService reconfig_active",
    "process.botmaster:BotMaster": "shuttingDown",
    "process.build:Build": "executedSteps _acquiringLock _is_substantiating _locks_to_acquire",
    "process.buildrequestdistributor:BuildRequestDistributor": """active activity_lock
        distribute_only_waited_childs""",
    "process.buildstep:BuildStep": "_locks_to_acquire _waitingForLocks",
    "/twisted.internet.tcp:Port": "_shouldShutdown",
    "worker.base:AbstractWorker": "_old_builder_list _pause_reason _paused",
    "worker.docker:DockerLatentWorker": "client_args masterhash _getDockerClient",
    "worker.latent:AbstractLatentWorker": "state _soft_disconnect",
    "worker.local:LocalWorker": "remote_worker",
    "www.service:WWWService": "port_service",
}
"""Needed with ``standby=True``."""
POLLERS = {
    "changes.gerritchangesource:GerritChangeSource": """_update_last_event_ts _oid _last_event_ts
        _last_event_ts_saved _last_second_event_hashes _last_second_events _queued_stream_events
        _stream_connector _poll_connector _stream_activity_watchdog""",
    "changes.gitpoller:GitPoller": "_process_changes _dovccmd lastRev workdir",
    "changes.hgpoller:HgPoller": "_getHead _getRevNodeList _setCurrentRev lastRev",
    "changes.p4poller:P4Source": "last_change",
    "changes.svnpoller:SVNPoller": "last_change",
}
"""Needed in both layouts, if such a change source is configured."""
LOCKS = {
    "config.master:MasterConfig": "check_locks",
    "locks:RealMasterLock": "lockName maxCount description updateFromLockId",
    "process.botmaster:BotMaster": "brd builders",
    "process.build:Build": """_locks_to_acquire _setup_locks acquireLocks startBuild getNextStep
        steps currentStep workerforbuilder stopBuild buildFinished stopped finished""",
    "process.builder:Builder": "canStartBuild",
    "process.builder:get_real_locks_from_accesses_raw": "",
    "process.buildrequest:BuildRequest": "waitedFor",
    "process.buildrequestdistributor:BuildRequestDistributor": """_maybeStartBuildsOnBuilder
        maybeStartBuildsOn can_distribute distribute_only_waited_childs""",
    "process.buildstep:BuildStep": "_locks_to_acquire cmd",
    "worker.base:AbstractWorker": "access locks",
}
"""Needed in both layouts, if there is a ``HoldfastLock``."""


def complaint(layout: Iterable[Mapping[str, str]], sources: Iterable[Any]) -> str | None:
    """Returns an error if Buildbot lacks a part that the layout needs for these change sources."""
    pollers = of_sources(POLLERS, sources)
    missing = [one for parts in (*layout, pollers) for one in _missing(parts)]
    if not missing:
        return None
    return (
        f"this configuration needs parts that are missing with Buildbot {buildbot.version}: "
        f"{', '.join(missing)}. {ADVICE}"
    )


def of_sources(parts: Mapping[str, T], sources: Iterable[Any]) -> dict[str, T]:
    """Returns the entries for the classes of these change sources."""
    kinds = {kind.__name__ for source in sources for kind in type(source).__mro__}
    return {path: entry for path, entry in parts.items() if path.partition(":")[2] in kinds}


def find(path: str) -> Any:
    """Returns the class or module of an entry, or None if it does not exist."""
    name = path.partition(":")[2]
    try:
        module = importlib.import_module(_module(path))
    except ImportError:
        return None
    return getattr(module, name, None) if name else module


def _module(path: str) -> str:
    module = path.partition(":")[0]
    return module[1:] if module.startswith("/") else f"buildbot.{module}"


def _missing(parts: Mapping[str, str]) -> Iterator[str]:
    for path, names in parts.items():
        kind, name = find(path), path.partition(":")[2]
        if kind is None:
            yield f"{_module(path)}.{name}"
            continue
        absent = [one for one in names.split() if one not in dir(kind)]
        known = _instance_attributes(kind) if absent else ()
        yield from (f"{name}.{one}" for one in absent if one not in known)


def _instance_attributes(kind: type) -> set[str]:
    """Returns the attributes that the methods of a class set."""
    found: set[str] = set()
    for base in kind.__mro__:
        methods = (getattr(value, "__func__", value) for value in vars(base).values())
        for method in filter(inspect.isfunction, methods):
            steps = dis.get_instructions(inspect.unwrap(method))
            found.update(step.argval for step in steps if step.opname == "STORE_ATTR")
    return found
