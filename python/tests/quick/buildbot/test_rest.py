"""The REST API gives Buildbot's answers, and only the reactor's thread writes them."""

from __future__ import annotations

import datetime
import functools
import gzip
import json
import runpy
from types import SimpleNamespace

import pytest
from buildbot.util import toJson
from buildbot.www import rest
from twisted.internet import defer, reactor
from twisted.python.failure import Failure
from twisted.web import http, server
from twisted.web.test.requesthelper import DummyChannel

import holdfast.buildbot.service  # noqa: F401 - as in a master.cfg
from holdfast.buildbot import adapter
from holdfast.buildbot.adapter.rest import write_json

STOCK = vars(runpy.run_path(rest.__file__)["V2RootResource"])["_write_json_data"]
HAS_FAULT = isinstance(STOCK, staticmethod)
"""Buildbot 4.4 has corrected it."""
DATA = {"builds": [{"name": f"é{n}", "at": datetime.datetime(2020, 1, 1)} for n in range(500)]}
ENCODER = json.JSONEncoder(default=toJson, sort_keys=True, indent=2)


@pytest.fixture
def queued(monkeypatch):
    """The calls that wait for the reactor, which does not run."""
    calls = []
    monkeypatch.setattr(reactor, "callFromThread", lambda *x: calls.append(functools.partial(*x)))
    return calls


def new_request(method=b"GET", encoding=b"identity"):
    """Returns a request, and the file of the bytes that its client gets."""
    channel = DummyChannel()
    request = server.Request(channel)
    request.gotLength(0)
    request.method, request.clientproto = method, b"HTTP/1.1"
    request.setHeader(b"content-type", b"text/plain; charset=utf-8")
    request.requestHeaders.setRawHeaders(b"accept-encoding", [encoding])
    request._encoder = server.GzipEncoderFactory().encoderForRequest(request)
    return request, channel.transport.written


def write_as_stock(request):
    if HAS_FAULT:
        return STOCK.__func__(request, ENCODER, DATA)
    pool = SimpleNamespace(callInThreadWithCallback=lambda done, call: done(True, call()))
    at_once = SimpleNamespace(getThreadPool=lambda: pool, callFromThread=lambda call, x: call(x))
    resource = SimpleNamespace(master=SimpleNamespace(reactor=at_once))
    return defer.ensureDeferred(STOCK(resource, request, ENCODER, DATA))


def finished(request, sent):
    """Returns the head and the body of the answer."""
    request.finish()
    head, _, rest_of_it = sent.getvalue().partition(b"\r\n\r\n")
    body = b"" if request.chunked else rest_of_it
    while request.chunked and rest_of_it:
        chunk, rest_of_it = http.fromChunk(rest_of_it)
        body += chunk
    return head, body


@pytest.mark.parametrize("method", [b"GET", b"HEAD"])
@pytest.mark.parametrize("encoding", [b"identity", b"gzip"])
def test_answer_is_that_of_stock_and_waits_for_the_reactor(queued, method, encoding):
    stock, ours = new_request(method, encoding), new_request(method, encoding)
    write_as_stock(stock[0])
    write_json(ours[0], ENCODER, DATA)
    assert ours[1].getvalue() == b""
    for call in queued:
        call()
    head, body = finished(*ours)
    assert (head, body) == finished(*stock)
    if method == b"GET":
        plain = gzip.decompress(body) if encoding == b"gzip" else body
        assert plain.decode() == ENCODER.encode(DATA)


def test_reactor_does_not_compress(queued):
    request, sent = new_request(encoding=b"gzip")
    write_json(request, ENCODER, DATA)
    request._encoder.encode = lambda _: pytest.fail("the reactor compresses")
    (write,) = queued
    write()
    assert json.loads(gzip.decompress(finished(request, sent)[1])).keys() == {"builds"}


@pytest.mark.parametrize("encoding", [b"identity", b"gzip"])
def test_client_that_has_left_gets_nothing(queued, encoding):
    request, sent = new_request(encoding=encoding)
    write_json(request, ENCODER, DATA)
    request.connectionLost(Failure(ConnectionResetError()))
    write_json(request, ENCODER, DATA)
    (write,) = queued
    write()
    assert sent.getvalue() == b""


def test_function_is_replaced_only_if_it_has_the_fault():
    assert (rest.V2RootResource._write_json_data is write_json) == HAS_FAULT


@pytest.mark.parametrize(
    "corrected", [lambda *_: None, staticmethod(lambda *_: None)], ids=["a method", "the site's"]
)
def test_other_correction_stays(monkeypatch, corrected):
    monkeypatch.setattr(rest.V2RootResource, "_write_json_data", corrected)
    adapter.rest.mend()
    assert vars(rest.V2RootResource)["_write_json_data"] is corrected
