"""The parameters of each function of Buildbot that the plug-in replaces or wraps.

A replacement would fail at its first call if they changed, perhaps in the middle of a take-over. So
they are compared when a configuration is loaded, after the names of :mod:`.internals`.

Each entry is ``module:Class``, or ``module:`` for plain functions. ``self`` is left out, and ``*``
and ``**`` stand for variable arguments.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import buildbot

from holdfast.buildbot.core import internals

Table = Mapping[str, Mapping[str, str]]

BOTH = {
    "changes.base:ReconfigurablePollingChangeSource": {"force": ""},
    "config.master:MasterConfig": {"load_services": "filename config_dict"},
    "data.builds:Build": {"setBuildStateString": "buildid state_string"},
    "data.changes:Change": {
        "addChange": """files comments author committer revision when_timestamp branch category
            revlink properties repository codebase project src _test_changeid"""
    },
    "db.model:Model": {"is_current": ""},
    "db.pool:DBThreadPool": {"do": "callable * **"},
    "db.state:StateConnectorComponent": {
        "getState": "objectid name default",
        "setState": "objectid name value",
    },
    "master:BuildMaster": {"disownServiceParent": ""},
    "mq.connector:MQConnector": {"setup": ""},
    "util.service:BuildbotServiceManager": {"reconfigServiceWithBuildbotConfig": "new_config"},
    "util.service:ClusteredBuildbotService": {
        "activate": "",
        "deactivate": "",
        "stopService": "",
    },
}
SEPARATE = {
    "db.changes:ChangesConnectorComponent": {
        "addChange": """author committer files comments is_dir revision when_timestamp branch
            category revlink properties repository codebase project uid _test_changeid"""
    },
    "db.changesources:ChangeSourcesConnectorComponent": {
        "findChangeSourceId": "name",
        "getChangeSource": "changesourceid",
        "getChangeSources": "active masterid _changesourceid",
        "setChangeSourceMaster": "changesourceid masterid",
    },
    "db.state:StateConnectorComponent": {
        "atomicCreateState": "objectid name thd_create_callback",
        "getObjectId": "name class_name",
        "thdGetObjectId": "conn name class_name",
        "thdGetState": "conn objectid name default",
        "thdSetState": "conn objectid name value",
    },
}
SHARED = {
    "config.master:FileLoader": {"loadConfig": ""},
    "data.buildrequests:BuildRequest": {
        "claimBuildRequests": "brids claimed_at",
        "completeBuildRequests": "brids results complete_at",
    },
    "data.builds:Build": {"finishBuild": "buildid results"},
    "data.buildsets:Buildset": {
        "addBuildset": """waited_for scheduler sourcestamps reason properties builderids
            external_idstring rebuilt_buildid parent_buildid parent_relationship priority"""
    },
    "data.masters:Master": {
        "expireMasters": "forceHouseKeeping",
        "masterActive": "name masterid",
        "masterStopped": "name masterid",
    },
    "data.workers:Worker": {"workerMissing": "workerid masterid last_connection notify"},
    "db.builds:BuildsConnectorComponent": {"finishBuild": "buildid results"},
    "db.buildsets:BuildsetsConnectorComponent": {
        "addBuildset": """sourcestamps reason properties builderids waited_for external_idstring
            submitted_at rebuilt_buildid parent_buildid parent_relationship priority""",
        "completeBuildset": "bsid results complete_at",
    },
    "db.masters:MastersConnectorComponent": {"setMasterState": "masterid active"},
    "db.schedulers:SchedulersConnectorComponent": {
        "flushChangeClassifications": "schedulerid less_than",
        "getChangeClassifications": "schedulerid branch repository project codebase",
    },
    "db.workers:WorkersConnectorComponent": {"workerDisconnected": "workerid masterid"},
    "master:BuildMaster": {
        "reconfigServiceWithBuildbotConfig": "new_config",
        "stopService": "",
    },
    "mq.simple:SimpleMQ": {
        "produce": "routingKey data",
        "startConsuming": "callback filter persistent_name",
        "waitUntilEvent": "filter check_callback",
    },
    "process.build:Build": {
        "buildFinished": "text results",
        "startNextStep": "",
        "stopBuild": "reason results",
    },
    "process.buildrequestdistributor:BasicBuildChooser": {"canStartBuild": "worker breq"},
    "process.buildrequestdistributor:BuildRequestDistributor": {
        "_maybeStartBuildsOnBuilder": "bldr",
        "createBuildChooser": "bldr master",
    },
    "schedulers.base:ReconfigurableBaseScheduler": {
        "_changeCallback": "key msg fileIsImportant change_filter onlyImportant",
        "addBuildsetForChanges": """waited_for reason external_idstring changeids builderNames
            properties priority **""",
        "addBuildsetForSourceStamps": """waited_for sourcestamps reason external_idstring properties
            builderNames priority **""",
        "gotChange": "change important",
        "setState": "key value",
        "startConsumingChanges": "fileIsImportant change_filter onlyImportant",
        "startConsumingEnableEvents": "",
    },
    "schedulers.basic:BaseBasicScheduler": {"stableTimerFired": "timer_name"},
    "schedulers.timed:Timed": {"_actuate": ""},
    "schedulers.triggerable:Triggerable": {"_buildset_complete_cb": "key msg"},
    "/sqlalchemy:Connection": {
        "_commit_impl": "",
        "_rollback_to_savepoint_impl": "name",
    },
    "util.service:BuildbotServiceManager": {"addService": "service"},
    "util.service:ClusteredBuildbotService": {
        "_claimService": "",
        "_unclaimService": "",
        "reconfigServiceWithSibling": "sibling",
    },
}
STANDBY = {
    "data.steps:Step": {"set_step_locks_acquired_at": "stepid locks_acquired_at"},
    "locks:RealMasterLock": {
        "isAvailable": "requester access",
        "stopWaitingUntilAvailable": "owner access d",
        "waitUntilMaybeAvailable": "owner access",
    },
    "machine.latent:AbstractLatentMachine": {"stop_machine": ""},
    "process.botmaster:BotMaster": {
        "cleanShutdown": "quickMode stopReactor",
        "maybeStartBuildsForAllBuilders": "",
        "maybeStartBuildsForWorker": "worker_name",
    },
    "process.buildrequestdistributor:BasicBuildChooser": {"canStartBuild": "worker breq"},
    "process.buildrequestdistributor:BuildRequestDistributor": {
        "createBuildChooser": "bldr master",
        "maybeStartBuildsOn": "new_builders",
    },
    "/twisted.spread.pb:PBServerFactory": {"buildProtocol": "addr"},
    "util.service:BuildbotServiceManager": {"get_service_config": "new_config"},
    "worker.base:AbstractWorker": {"startMissingTimer": ""},
    "worker.latent:AbstractLatentWorker": {"start_instance": "build"},
    "worker.protocols.manager.base:BaseDispatcher": {"start_listening_port": ""},
}
POLLERS = {
    "changes.gerritchangesource:GerritChangeSource": {
        "_update_last_event_ts": "",
        "eventReceived": "event",
    },
    "changes.gitpoller:GitPoller": {"_process_changes": "newRev branch"},
    "changes.hgpoller:HgPoller": {
        "_getHead": "branch",
        "_getRevNodeList": "revset",
    },
}
LOCKS = {
    "config.master:MasterConfig": {"check_locks": ""},
    "process.build:Build": {
        "_setup_locks": "",
        "acquireLocks": "res",
        "buildFinished": "text results",
        "getNextStep": "",
        "startBuild": "workerforbuilder",
    },
    "process.builder:": {
        "get_real_locks_from_accesses_raw": "locks props builder workerforbuilder config_version"
    },
    "process.builder:Builder": {"canStartBuild": "workerforbuilder buildrequest"},
    "process.buildrequestdistributor:BuildRequestDistributor": {
        "_maybeStartBuildsOnBuilder": "bldr"
    },
}


def complaint(tables: Iterable[Table], sources: Iterable[Any]) -> str | None:
    """Returns an error if a function of the tables, or of these change sources, has changed."""
    pollers = internals.of_sources(POLLERS, sources)
    changed = [one for table in (*tables, pollers) for one in _changed(table)]
    if not changed:
        return None
    return (
        f"this configuration replaces functions that differ in Buildbot {buildbot.version}: "
        f"{'; '.join(changed)}. {internals.ADVICE}"
    )


def _changed(table: Table) -> Iterator[str]:
    for path, functions in table.items():
        owner = internals.find(path)
        for name, listed in functions.items():
            function, expected = getattr(owner, name, None), listed.split()
            label = f"{path.rstrip(':').rpartition(':')[2]}.{name}"
            if not callable(function):
                yield f"{label} is missing"
                continue
            signature = inspect.signature(function)
            found = [_shown(one) for one in signature.parameters.values() if one.name != "self"]
            # A site's own patch may rename parameters, or take *args.
            is_patch = not getattr(function, "__module__", "").startswith(
                ("buildbot.", "sqlalchemy.")
            )
            count = inspect.isclass(owner) + sum(one[0] != "*" for one in expected)
            if found != expected and not (is_patch and _may_take(signature, count)):
                yield f"{label} takes ({', '.join(found)}), not ({', '.join(expected)})"


def _shown(parameter: inspect.Parameter) -> str:
    if parameter.kind is parameter.VAR_POSITIONAL:
        return "*"
    return "**" if parameter.kind is parameter.VAR_KEYWORD else parameter.name


def _may_take(signature: inspect.Signature, count: int) -> bool:
    """Whether a function may accept so many arguments, by position or by name."""
    named = [one for one in signature.parameters.values() if _shown(one)[0] != "*"]
    is_variable = len(named) < len(signature.parameters)
    required = sum(one.default is one.empty for one in named)
    return required <= count and (is_variable or count <= len(named))
