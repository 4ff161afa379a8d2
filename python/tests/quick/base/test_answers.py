"""Decoding node statuses: what each says about one attempt, and about all others."""

# guarantee: three-outcomes

from __future__ import annotations

import copy
import pickle

import pytest

from holdfast import errors
from holdfast._engine import answer, details, rpc
from holdfast._engine.answer import Fate
from holdfast.errors import Applied, Attempt, Claimant, Header, HeldBy
from tests.support.status import encoded_status

_METADATA = {
    "cluster_id": "c",
    "node_id": "2",
    "leader_id": "3",
    "leader_endpoint": "host:1",
    "revision": "40",
    "term": "5",
    "actual": "7",
}


def _read(code, reason, domain="holdfast", applied="no"):
    metadata = _METADATA if applied is None else {**_METADATA, "applied": applied}
    encoded = encoded_status(code, reason, domain, metadata)
    return answer.read(rpc.Status(code, "what and why", encoded))


def test_only_applied_no_is_definite():
    for applied in (None, "unknown", "yes", ""):
        assert _read(rpc.NOT_FOUND, "UNKNOWN_OBJECT", applied=applied).fate == Fate.UNKNOWN
    foreign = _read(rpc.NOT_FOUND, "UNKNOWN_OBJECT", domain="example.org")
    assert (foreign.fate, foreign.reason) == (Fate.UNKNOWN, None)
    bare = answer.read(rpc.Status(rpc.INVALID_ARGUMENT, "from a proxy"))
    assert (bare.fate, bare.reason) == (Fate.UNKNOWN, None)
    assert answer.read(rpc.Status(rpc.UNIMPLEMENTED, "no such method")).fate == Fate.REFUSED
    late = answer.read(rpc.Status(rpc.DEADLINE_EXCEEDED, "timed out"))
    assert (late.fate, late.message) == (Fate.UNKNOWN, answer.SILENCE)
    unsent = answer.read(rpc.Status(rpc.UNAVAILABLE, "refused", is_sent=False))
    assert unsent.fate == Fate.NOT_SENT


def test_header_and_fields_come_apart():
    said = _read(rpc.NOT_FOUND, "UNKNOWN_OBJECT")
    assert said.header == Header("c", 2, 40, 5, 3, "host:1")
    assert said.fields == {"actual": "7"}
    error = said.error()
    assert isinstance(error, errors.NotFound)
    assert (str(error), error.reason, error.applied) == (
        "what and why",
        "UNKNOWN_OBJECT",
        Applied.NO,
    )


# At worst, damaged data from the wire decodes as no details.
def test_damaged_details_are_no_details():
    sound = encoded_status(5, "UNKNOWN_OBJECT", "holdfast", {"applied": "no"})
    assert details.error_info(sound).reason == "UNKNOWN_OBJECT"
    for cut in range(len(sound)):
        found = details.error_info(sound[:cut])
        assert found is None or found.reason != "UNKNOWN_OBJECT" or cut == len(sound)
    for at in range(len(sound)):
        damaged = bytearray(sound)
        damaged[at] ^= 0xFF
        details.error_info(bytes(damaged))


def test_answer_of_another_cluster_did_nothing_in_ours():
    refused = _read(rpc.NOT_FOUND, "UNKNOWN_OBJECT").in_foreign_cluster("belongs to another")
    assert (refused.fate, refused.reason) == (Fate.ELSEWHERE, "FOREIGN_CLUSTER")
    unknown = answer.read(rpc.Status(rpc.INTERNAL, "?")).in_foreign_cluster("belongs to another")
    assert (unknown.fate, unknown.reason) == (Fate.UNKNOWN, "FOREIGN_CLUSTER")
    unsent = answer.read(rpc.Status(rpc.UNAVAILABLE, "?", is_sent=False))
    assert unsent.in_foreign_cluster("belongs to another").fate == Fate.NOT_SENT


def test_error_lists_what_happened_at_each_endpoint():
    plain = errors.Unavailable("State.GetState got no answer within 1.0 s")
    assert str(plain) == "unavailable: State.GetState got no answer within 1.0 s"
    met = [Attempt("a:1", None, "no route"), Attempt("b:2", "NO_LEADER", "no leader")]
    told = errors.OutcomeUnknown("it", met)
    assert str(told) == "outcome unknown: it (a:1: no route; b:2: no leader)"
    assert (told.applied, told.has_answer) == (Applied.UNKNOWN, True)
    assert not errors.NotApplied("it", met[:1]).has_answer


# Workers of a pool send errors to their parents.
@pytest.mark.parametrize(
    "error",
    [
        errors.OutcomeUnknown("it", [Attempt("a:1", None, "no route")], Header("c")),
        errors.refused("STALE_FENCE", 9, "moved on", {"token": "7"}, Header("c", 2)),
        errors.AlreadyClaimed(Claimant(1, "one", 7, 9, 1.5), Header("c")),
        errors.LeaseHeld(HeldBy(1, "one", 9, 1.5)),
        errors.LeaseLost(applied=Applied.UNKNOWN),
    ],
)
def test_errors_are_pickled_and_copied_whole(error):
    for other in (pickle.loads(pickle.dumps(error)), copy.copy(error)):
        assert type(other) is type(error)
        assert str(other) == str(error)
        assert vars(other) == vars(error)
        assert other.applied == error.applied
