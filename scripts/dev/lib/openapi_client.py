"""Uses the client that scripts/dev/test-openapi has generated, at the URL in the first argument."""

from __future__ import annotations

import json
import sys
import uuid
from importlib import import_module
from typing import Any, get_type_hints

# The package exists only while the script runs.
CLIENT = import_module("generated").Client(sys.argv[1], raise_on_unexpected_status=True)


def call(operation: str, status: int = 200, **arguments: object) -> Any:
    """Makes a call like `respond`, and returns the parsed answer."""
    return respond(operation, status, **arguments).parsed


def respond(operation: str, status: int, **arguments: object) -> Any:
    """Makes a call whose arguments must have the declared types, and returns the response."""
    function = import_module(f"generated.api.default.{operation}").sync_detailed
    types = get_type_hints(function)
    for name, value in arguments.items():
        assert types[name] is Any or isinstance(value, types[name]), f"{operation}: type of {name}"
    answer = function(client=CLIENT, **arguments)
    assert answer.status_code == status, f"{operation}: {answer}"
    return answer


def use_a_lock() -> None:
    """Takes a lock, renews it, writes under its fence, reads every list, and releases the lock."""
    fence = call("take_lock", name="db", ttl="1h").fence
    grant = call("renew_lock", name="db", fence=fence)
    key: dict[str, Any] = {"object_": "generated", "key": "k"}
    call("put_value", 201, **key, body={"a": [1]}, lock="db", fence=grant.fence)
    assert call("get_value", **key, after=grant.revision) == {"a": [1]}
    assert call("list_values", object_="generated", prefix="k").items[0].key == "k"
    assert call("check_holder", lock="db", fence=fence).holds
    assert call("get_lock", name="db").holders[0].fence == fence
    assert call("get_status").leader == "n1"
    for what in ("members", "masters", "change_sources", "locks", "objects"):
        assert getattr(call(f"list_{what}"), what.replace("_", ""))
    assert call("release_lock", name="db", fence=fence).released
    assert call("put_value", 409, **key, body=2, lock="db", fence=fence).code == "stale-fence"
    assert call("delete_value", **key).deleted
    print("ok: a generated client takes, renews, writes under the fence and releases")


def be_a_master() -> None:
    """Claims a change source, writes under its fence, and hands it to a master that stands by."""
    first: dict[str, Any] = {"changesource": "generated", "master": "b", "turn": str(uuid.uuid4())}
    second = {**first, "master": "c", "turn": str(uuid.uuid4())}
    fence = call("take_claim", **first, ttl="1h").fence
    refusal = call("take_claim", 409, **second, ttl="1h", wait="10ms")
    assert (refusal.code, refusal.owner, refusal.queued) == ("claimed", first["master"], True)
    grant = call("renew_claim", **first, fence=fence)
    assert (grant.fence, grant.ttl_ms, grant.release_within_ms) == (fence, 3_600_000, None)
    key: dict[str, Any] = {"object_": "generated", "key": "last", "changesource": "generated"}
    call("put_value", 201, **key, body=1, fence=fence)
    assert call("release_claim", **first).released
    assert int(call("take_claim", **second, ttl="1h", wait="1m").fence) > int(fence)
    assert call("renew_claim", 409, **first, fence=fence).code == "lease-lost"
    assert call("put_value", 409, **key, body=2, fence=fence).code == "stale-fence"
    assert call("release_claim", **second).released
    print("ok: a generated client stands by, claims, renews and releases")


def update_an_absent_value() -> None:
    """A rival creates the value between a 404 and the write, which must not overwrite it."""
    key: dict[str, Any] = {"object_": "generated", "key": "counter"}
    absent = respond("get_value", 404, **key).headers["ETag"]
    call("put_value", 201, **key, body=10)
    assert call("put_value", 412, **key, body=1, if_match=absent).code == "precondition-failed"
    read = respond("get_value", 200, **key)
    call("put_value", **key, body=read.parsed + 1, if_match=read.headers["ETag"])
    assert call("get_value", **key) == 11
    print("ok: a generated client keeps a rival's value after a 404")


def commit_two_values() -> None:
    """Commits a value with its cursor, and is told which expectation fails the second time."""
    steps = [
        {"op": "expect", "object": "generated", "key": "cursor", "mod_revision": None},
        {"op": "put", "object": "generated", "key": "cursor", "value": "1"},
        {"op": "put", "object": "effects", "key": "k", "value": {"a": 1}, "expire": "30d"},
    ]
    body = import_module("generated.models").Commit.from_dict({"steps": steps})
    revision = call("commit_values", body=body).revision
    failed = call("commit_values", 412, body=body).failed
    assert [(it.step, it.mod_revision) for it in failed] == [(0, revision)]
    print("ok: a generated client commits two values once")


def follow_an_object() -> None:
    """Generated calls read an answer to its end, so a stream needs the HTTP client below them."""
    call("put_value", 201, object_="followed", key="k", body=1)
    http = CLIENT.get_httpx_client()
    with http.stream("GET", "/v1/state/follow", params={"object": "followed"}) as answer:
        data = next(line for line in answer.iter_lines() if line.startswith("data: "))
    batch = import_module("generated.models").Batch.from_dict(json.loads(data[len("data: ") :]))
    assert [(item.key, item.value) for item in batch.items] == [("k", "1")]
    assert not batch.additional_properties
    assert call("follow_values", 404, object_="unknown", after=batch.cursor).code == "absent"
    print("ok: a generated client reads a batch of a stream")


if __name__ == "__main__":
    use_a_lock()
    be_a_master()
    update_an_absent_value()
    commit_two_values()
    follow_an_object()
