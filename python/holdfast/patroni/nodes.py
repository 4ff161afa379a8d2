"""Calls ``/v1`` at whichever node answers.

Invariants:
- A call with senders ends by its deadline, even if a name server hangs. A primary that waited
  longer would demote itself after its lock has ended.
- All attempts of a write have one idempotency key, so it is applied once.
- A write of a value, or the release of a lock, that got no answer is settled before the next write
  of that value or lock. So it cannot overwrite a newer value, or free a lock that was renewed.
- Only an answer of a node says that something is absent or taken. All else is a ``StoreError``.
"""

from __future__ import annotations

import functools
import json
import ssl
import time
import uuid
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import urlencode

import urllib3
from patroni.exceptions import DCSError

from holdfast._engine import tls
from holdfast._engine.clock import monotonic
from holdfast._engine.credential import Credential
from holdfast._engine.endpoint import split
from holdfast.errors import AccessDenied
from holdfast.patroni.senders import Senders
from holdfast.patroni.settings import Settings

_OUTCOMES = ("absent", "lock-taken", "lease-lost", "not-owner", "precondition-failed", "key-reused")
"""The error codes that answer a question."""
_NEVER = {"If-Match": f'"{2**62}"'}
"""A condition that no value meets."""
_ATTEMPT_S_MIN = 1.0
"""A node has at least this long to answer, which covers an election."""
_PAUSE_S = 0.1
"""The pause after all nodes have failed."""
_CONNECTIONS = 4
"""Idle connections for each node: Patroni's loop, its REST API, and two watches."""


class StoreError(DCSError):
    """The cluster has not answered, or has refused the call. A write may have been applied."""


class _Unanswered(StoreError):
    """An attempt may still reach the cluster."""


class Answer(NamedTuple):
    """What a node has said."""

    is_ok: bool
    body: dict[str, Any]
    revision: int
    """The cluster's revision at a read."""


class Nodes:
    """The nodes of a cluster. The one that answered last is asked first. Thread-safe.

    Without ``senders``, the caller's thread sends, and waits as long as a lookup takes.
    """

    def __init__(self, settings: Settings, senders: Senders | None) -> None:
        self._settings = settings
        self._senders = senders
        self._first = 0
        self._abandoned: dict[str, tuple[str, Mapping[str, object]]] = {}
        """The request and query of each write that is not settled, by idempotency key."""

    def call(
        self,
        request: str,
        deadline: float,
        query: Mapping[str, object],
        *,
        body: str | None = None,
        condition: Mapping[str, str] | None = None,
        wait_s: int = 0,
    ) -> Answer:
        """Sends a request such as ``GET lock``; ``wait_s`` lets a read wait for a change.

        Raises:
            StoreError: with the cause for each node.
        """
        headers = dict(condition or {})
        if request.startswith("GET "):
            return self._send(request, deadline, query, headers, wait_s=wait_s)
        self._settle(query, deadline)
        key = uuid.uuid4().hex
        # A renewal may be applied twice, and the cluster would store each key for an hour.
        if request != "POST lock/renew":
            headers["Idempotency-Key"] = key
        try:
            return self._send(request, deadline, query, headers, body=body)
        except _Unanswered:
            # A late grant needs nothing: Patroni reads it, or it ends with its ttl.
            if not request.startswith("POST "):
                self._abandoned[key] = request, query
            raise

    def _settle(self, query: Mapping[str, object], deadline: float) -> None:
        """Makes sure that no abandoned write of this value or lock can be applied from now on."""
        for key, (request, its) in self._abandoned.copy().items():
            if all(its.get(part) == query.get(part) for part in ("name", "object", "key")):
                headers = {"Idempotency-Key": key}
                if request == "DELETE lock":
                    self._send(request, deadline, its, headers)
                else:
                    # Repeating it could undo another member's write. This only uses up its key.
                    self._send("PUT state", deadline, its, {**headers, **_NEVER}, body="null")
                self._abandoned.pop(key, None)

    def _send(
        self,
        request: str,
        deadline: float,
        query: Mapping[str, object],
        own_headers: Mapping[str, str],
        *,
        body: str | None = None,
        wait_s: int = 0,
    ) -> Answer:
        method, route = request.split()
        endpoints, ca, headers = self._access()
        headers.update(own_headers)
        share_s = max(_ATTEMPT_S_MIN, (deadline - monotonic() - wait_s) / len(endpoints))
        # The node gives up first, so that its reason arrives.
        timeout = f"{min(share_s, 60) * 900:.0f}ms"
        query = {**query, "namespace": self._settings.namespace, "timeout": timeout}
        url = f"/v1/{route}?{urlencode({**query, 'wait': f'{wait_s}s'} if wait_s else query)}"
        content = None if body is None else body.encode()
        causes: dict[str, str] = {}
        refusing: set[str] = set()
        nth, unanswered = self._first, 0
        while (left_s := deadline - monotonic()) > 0 and refusing != set(endpoints):
            endpoint, limit_s = endpoints[nth % len(endpoints)], min(left_s, share_s + wait_s)
            unanswered += 1
            try:
                send = functools.partial(_pool(endpoint, ca).urlopen, method, url, content, headers)
                if self._senders is None:
                    response = send(timeout=limit_s)
                else:
                    response = self._senders.send(endpoint, len(set(endpoints)), limit_s, send)
                unanswered -= response.status not in (500, 502, 504)
                if 400 <= response.status < 500:
                    refusing.add(endpoint)
                return _answer_of(response)
            except (urllib3.exceptions.HTTPError, OSError, ValueError) as error:
                # An attempt that the deadline has cut short says less than the one before it.
                if endpoint not in causes or monotonic() < deadline:
                    causes[endpoint] = str(error)
            self._first = nth = nth + 1
            if nth % len(endpoints) == 0:
                time.sleep(max(0, min(_PAUSE_S, deadline - monotonic())))
        listed = "; ".join(f"{endpoint}: {cause}" for endpoint, cause in causes.items())
        kind = _Unanswered if unanswered else StoreError
        raise kind(f"{request} failed in Holdfast: {listed or 'retry_timeout is over'}")

    def _access(self) -> tuple[tuple[str, ...], str | None, dict[str, str]]:
        """Returns endpoints, CA and headers. Reads the file each time, so that it can change."""
        if self._settings.credential is None:
            return self._settings.endpoints, None, {}
        try:
            credential = Credential.read(self._settings.credential)
        except AccessDenied as error:
            raise StoreError(str(error)) from None
        endpoints = self._settings.endpoints or credential.endpoints
        if not endpoints:
            raise StoreError(f"{credential.path} names no endpoints")
        return endpoints, credential.ca, {"Authorization": f"Bearer {credential.token}"}


@functools.lru_cache(maxsize=64)
def _pool(endpoint: str, ca: str | None) -> Any:
    options = {"maxsize": _CONNECTIONS, "retries": False}
    if ca is None:
        return urllib3.HTTPConnectionPool(*split(endpoint), **options)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.load_verify_locations(cadata=ca)
    return urllib3.HTTPSConnectionPool(
        *split(endpoint), ssl_context=context, server_hostname=tls.SERVER_NAME, **options
    )


def _answer_of(response: Any) -> Answer:
    """Raises ``ValueError`` unless the response is an outcome of the call."""
    revision = int(response.headers.get("Holdfast-Revision", 0))
    if response.status == 200 and revision and (tag := response.headers.get("ETag")):
        # The body of a single value is the stored text.
        return Answer(True, {"mod_revision": tag.strip('W/"')}, revision)
    try:
        body = json.loads(response.data)
    except ValueError:
        body = None
    if not isinstance(body, dict) or not str(body.get("schema")).startswith("holdfast."):
        raise ValueError(f"HTTP {response.status}: {response.data[:200]!r}")
    if response.status == 401:
        # The node's own advice is for curl.
        raise ValueError(f"{body['cause']} (set holdfast.credential to a current credential file)")
    if response.status >= 300 and body["code"] not in _OUTCOMES:
        raise ValueError(f"{body['code']}: {body['cause']} ({body['help']})")
    return Answer(response.status < 300, body, revision)
