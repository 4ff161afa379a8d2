"""Uses the client that scripts/dev/test-openapi has generated, at the URL in the first argument."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any, get_type_hints

# The package exists only while the script runs.
CLIENT = import_module("generated").Client(sys.argv[1], raise_on_unexpected_status=True)


def call(operation: str, status: int = 200, **arguments: object) -> Any:
    """Makes a call whose arguments must have the declared types, and returns the parsed answer."""
    function = import_module(f"generated.api.default.{operation}").sync_detailed
    types = get_type_hints(function)
    for name, value in arguments.items():
        assert types[name] is Any or isinstance(value, types[name]), f"{operation}: type of {name}"
    answer = function(client=CLIENT, **arguments)
    assert answer.status_code == status, f"{operation}: {answer}"
    return answer.parsed


def main() -> None:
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


if __name__ == "__main__":
    main()
