"""Each kind of work over HTTP/1.1, at Holdfast's ``/v1`` and at etcd's gateway.

The items of an answer are counted, not parsed, so that the nodes set the pace.
"""

from __future__ import annotations

import json
import os
import re
import ssl
import time
from base64 import b64encode
from collections.abc import Awaitable
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Callable

from bench.job import (
    ABSENT,
    HELD,
    ITEM,
    LIFETIME_SECONDS,
    MASTER,
    OBJECT,
    Job,
    Values,
    count_in,
    expect,
    key,
)

STATE = f"object={OBJECT[0]}"
ETCD_ITEM = '"key":'
ETCD_RANGE = {"key": b64encode(b"item-").decode(), "range_end": b64encode(b"item.").decode()}

IDLE_SECONDS_MAX = 20
"""A node closes a connection that is idle for 30 s, and the others' turns can take longer."""


class Session:
    """A connection to the leader, and what its requests need."""

    def __init__(self, job: Job) -> None:
        self.job, self.values, self.keys = job, Values(job.value_bytes), job.own_keys()
        leader = os.environ["ETCDCTL_ENDPOINTS" if job.is_etcd else "HOLDFAST_ENDPOINTS"]
        self.headers, self.asked_at = {}, time.monotonic()
        if credential := os.environ.get("HOLDFAST_CREDENTIAL"):
            for_curl = Path(credential).with_name("http.curl")
            self.headers = dict(re.findall(r'(Authorization): ([^"]+)', for_curl.read_text()))
            trust = ssl.create_default_context(cafile=for_curl.with_suffix(".ca.pem"))
            self.connection: HTTPConnection = HTTPSConnection(leader.split(",")[0], context=trust)
        else:
            self.connection = HTTPConnection(leader.split(",")[0])
        self.options = f"&expire={LIFETIME_SECONDS}s" if job.work == "set-expire" else ""
        if job.work == "set-fenced" and not job.is_etcd:
            with self.ask("POST", f"/v1/lock?name={self.keys[0]}&ttl={LIFETIME_SECONDS}s") as held:
                self.options = f"&lock={self.keys[0]}&fence={held.headers['holdfast-fence']}"
                held.read()

    def ask(self, method: str, path: str, body: bytes | None = None) -> HTTPResponse:
        """Makes a request that must succeed."""
        if time.monotonic() - self.asked_at > IDLE_SECONDS_MAX:
            self.connection.close()  # The request opens a new one.
        self.asked_at = time.monotonic()
        return request(self.connection, method, path, body, self.headers)

    def ask_etcd(self, path: str, body: object) -> HTTPResponse:
        """Makes a request of etcd's gateway."""
        return self.ask("POST", f"/v3/{path}", json.dumps(body).encode())

    def read_stream(self, answer: HTTPResponse, mark: str) -> None:
        """Reads the job's items from an endless answer. The next request connects again."""
        with closing(self.connection):
            blocks = iter(partial(answer.read1, 1 << 16), b"")
            expect(count_in(blocks, mark, self.job.size), self.job.size)


def request(
    connection: HTTPConnection, method: str, path: str, body: bytes | None, headers: dict[str, str]
) -> HTTPResponse:
    """Makes a request that must succeed."""
    connection.request(method, path, body, headers)
    answer = connection.getresponse()
    if answer.status >= 300:
        raise ValueError(f"{method} {path} got {answer.status}: {answer.read().decode()}")
    return answer


def works(job: Job) -> dict[str, Callable[[Session, int], Awaitable[None]]]:
    """The kinds of work of the job's system."""
    if job.is_etcd:
        return {
            "set": _etcd_set,
            "set-fenced": partial(_etcd_txn, HELD, "GREATER"),
            "set-expire": _etcd_set_expire,
            "set-two": partial(_etcd_txn, ABSENT, "EQUAL"),
            "get": _etcd_get,
            "list": partial(_etcd_list, {}),
            "delete-prefix": _etcd_delete_prefix,
            "follow": _etcd_watch,
            "follow-start": partial(_etcd_list, {"sort_order": "ASCEND", "sort_target": "MOD"}),
        }
    return {
        "set": _set,
        "set-fenced": _set,
        "set-expire": _set,
        "set-two": _set_two,
        "get": _get,
        "list": partial(_list, f"/v1/state/keys?{STATE}", ITEM),
        "delete-prefix": _delete_prefix,
        "follow": partial(_follow, f"&after={job.cursor}"),
        "follow-start": partial(_follow, ""),
        "sources": partial(_list, "/v1/changesources?limit=1000", ITEM),
        "masters": partial(_list, "/v1/masters?limit=1000", MASTER),
        "locks": partial(_list, "/v1/locks?limit=1000", ITEM),
    }


async def _set(it: Session, task: int) -> None:
    answer = it.ask("PUT", f"/v1/state?{STATE}&key={it.keys[task]}{it.options}", it.values.new())
    expect(json.load(answer)["written"], True)


async def _set_two(it: Session, _task: int) -> None:
    step = b'{"op":"%s","object":"%s","key":"%s","%s":%s}'
    name = OBJECT[0].encode()
    steps = [step % (b"expect", name, ABSENT.encode(), b"mod_revision", b"null")]
    steps += [step % (b"put", name, own.encode(), b"value", it.values.new()) for own in it.keys]
    answer = it.ask("POST", "/v1/state/commit", b'{"steps":[%s]}' % b",".join(steps))
    expect(json.load(answer)["committed"], True)


async def _get(it: Session, task: int) -> None:
    expect(len(it.ask("GET", f"/v1/state?{STATE}&key={key(task)}").read()), it.job.size)


async def _list(path: str, mark: str, it: Session, _task: int) -> None:
    count, page = 0, ""
    while True:
        body = it.ask("GET", f"{path}{page}").read()
        count += body.count(mark.encode())
        if not (following := re.search(rb'"next":"(.*?)"', body)):
            break
        page = f"&page={following[1].decode()}"
    expect(count, it.job.size)


async def _delete_prefix(it: Session, _task: int) -> None:
    answer = it.ask("DELETE", f"/v1/state/keys?{STATE}&prefix={ITEM}")
    expect(int(json.load(answer)["deleted"]), it.job.size)


async def _follow(after: str, it: Session, _task: int) -> None:
    it.read_stream(it.ask("GET", f"/v1/state/follow?{STATE}{after}"), ITEM)


def _etcd_put(it: Session, name: str, lease: str = "0") -> bytes:
    fields = b64encode(name.encode()), b64encode(it.values.new()), lease.encode()
    return b'{"key":"%s","value":"%s","lease":"%s"}' % fields


async def _etcd_set(it: Session, task: int) -> None:
    it.ask("POST", "/v3/kv/put", _etcd_put(it, it.keys[task])).read()


async def _etcd_set_expire(it: Session, task: int) -> None:
    lease = json.load(it.ask_etcd("lease/grant", {"TTL": LIFETIME_SECONDS}))["ID"]
    it.ask("POST", "/v3/kv/put", _etcd_put(it, it.keys[task], lease)).read()


async def _etcd_txn(compared: str, result: str, it: Session, _task: int) -> None:
    """Writes the worker's keys if the revision that created a key compares so with 0."""
    compare = {"key": b64encode(compared.encode()).decode(), "target": "CREATE", "result": result}
    puts = b",".join(b'{"request_put":%s}' % _etcd_put(it, name) for name in it.keys)
    body = b'{"compare":[%s],"success":[%s]}' % (json.dumps(compare).encode(), puts)
    expect(json.load(it.ask("POST", "/v3/kv/txn", body))["succeeded"], True)


async def _etcd_get(it: Session, task: int) -> None:
    body = it.ask_etcd("kv/range", {"key": b64encode(key(task).encode()).decode()}).read()
    expect(len(body) > it.job.size and b'"kvs"' in body, True)


async def _etcd_list(order: dict[str, str], it: Session, _task: int) -> None:
    body = it.ask_etcd("kv/range", {**ETCD_RANGE, **order}).read()
    expect(body.count(ETCD_ITEM.encode()), it.job.size)


async def _etcd_delete_prefix(it: Session, _task: int) -> None:
    expect(int(json.load(it.ask_etcd("kv/deleterange", ETCD_RANGE))["deleted"]), it.job.size)


async def _etcd_watch(it: Session, _task: int) -> None:
    watch = {**ETCD_RANGE, "start_revision": it.job.revision, "fragment": True}
    it.read_stream(it.ask_etcd("watch", {"create_request": watch}), ETCD_ITEM)
