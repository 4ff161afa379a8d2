"""The fields of public dataclasses and named tuples never change.

Even a new field with a default breaks programs that unpack ``astuple``, and subclasses that add a
required field. Put new information into a property or a new type.
"""

from __future__ import annotations

import dataclasses
import pkgutil
import re

from tests.support.checkout import ROOT

FROZEN = {
    "errors.Attempt": "endpoint reason message",
    "errors.Claimant": "master_id master_name token lease_id lease_remaining",
    "errors.Header": "cluster_id node_id revision term leader_id leader_endpoint",
    "errors.HeldBy": "master_id name lease_id remaining",
    "state.Value": "value mod_revision revision",
    "state.Written": "written value mod_revision revision",
    "state.Created": "created value mod_revision revision",
    "state.StateItem": "name value mod_revision",
    "state.JsonItem": "value mod_revision remaining",
    "state.Object": "id name class_name",
    "state.Page": "items more revision",
    "commit.Committed": "committed revision failed",
    "commit.FailedExpectation": "nth mod_revision",
    "follow.Batch": "revision values cursor after_gap",
    "transfer.MasterRow": "id name last_active_ms",
    "transfer.ChangeSourceRow": "id name group",
    "transfer.ObjectRow": "id name class_name",
    "transfer.ValueRow": "object_id name value",
    "transfer.ExpiringValueRow": "object_id name value remaining",
    "locks.Lock": "name slots slot_names holders waiting capacity waiters",
    "locks.LockHolder": "slot token lease_id lease_remaining weight requester since_unix_ms",
    "locks.LockWaiter": "lease_id weight requester since_unix_ms",
    "locks.Requester": "host pid label",
    "changesources.ChangeSource": "id name claimant group",
    "changesources.Waiting": "ahead",
    "changesources.Fence": "changesource_id token",
    "changesources.LockFence": "lock token",
    "masters.Master": "id name active lease_id lease_remaining last_active_unix_ms claims",
    "masters.Lease": "id master_id ttl",
    "masters.Renewal": "ttl number",
    "watch.Change": "revision event",
    "watch.ChangeSourceChanged": "id name master_id token group",
    "watch.ChangeSourceFilter": "changesource_id",
    "watch.CreatorChanged": "object_id name token",
    "watch.LockChanged": "name slot lease_id token",
    "watch.LockFilter": "name lease_id",
    "watch.MasterChanged": "id name active lease_id claims",
    "watch.MasterFilter": "master_id",
    "watch.ObjectCreated": "object_id name class_name",
    "watch.StateDeleted": "object_id name",
    "watch.StateFilter": "object_id name_prefix",
    "watch.StatePut": "object_id name value",
    "watch.StoredObjectChanged": "id class_name mod_revision",
    "watch.StoredObjectFilter": "object_id",
    "watch.VariableChanged": "key version",
    "watch.VariableFilter": "key_prefix",
    "cluster.NodeStatus": "header role ready applied_index clock_ms alarms version",
    "cluster.Members": "header members",
    "cluster.Member": "node_id client_endpoint peer_endpoint voter leader matched_index silent",
    "stm.Content": "codec data",
    "stm.RawKey": "encoded",
    "stm.Snapshot": "revision variables",
    "stm.Variable": "key version mod_revision content allow_pickle cluster",
    "persistence.Listed": "id class_name metadata body_bytes",
    "persistence.Uri": "scheme authority path query text",
    "persistence.backend.Filter": "class_name metadata",
    "persistence.backend.Head": "id class_name metadata body_bytes",
    "persistence.record.Record": "class_name metadata body",
    "persistence.record.Stored": "id record metadata payload children codec",
}
"""Add a line for each new type, and change no other."""


def fields_of(name):
    found = pkgutil.resolve_name(f"holdfast.{name}")
    if dataclasses.is_dataclass(found):
        return " ".join(field.name for field in dataclasses.fields(found))
    return " ".join(getattr(found, "_fields", ()))


def test_public_types_keep_their_fields():
    reference = (ROOT / "docs/reference/python.md").read_text("utf-8")
    # These two need other programs, and offer no such types.
    names = re.findall(r"^### holdfast\.(?!gc3|buildbot)(\S+)$", reference, re.MULTILINE)
    fields = {name: fields_of(name) for name in names}
    assert {name: listed for name, listed in fields.items() if listed} == FROZEN
