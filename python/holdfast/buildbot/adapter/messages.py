"""The message queue, and the reporters that it feeds."""

from __future__ import annotations

from typing import Any

from holdfast.buildbot.adapter.parts import Part, Use

_CONNECTOR = Part("buildbot.mq.connector:MQConnector")
_QUEUE = Part("buildbot.mq.simple:SimpleMQ")
_REPORTER = Part("buildbot.reporters.base:ReporterBase")

_QUEUE.uses(Use.SHARED, "qrefs invokeQref")

SET_UP = _CONNECTOR.hook(Use.ALWAYS, "setup()")
"""A master joins the others as soon as it has a queue, before it cleans up after its last run."""
DELIVER = _QUEUE.hook(Use.SEPARATE, "invokeQref(qref, routingKey, data)")
"""A change is marked only when the schedulers have it."""
PRODUCE = _QUEUE.hook(Use.SHARED, "produce(routingKey, data)")
"""Events for reporters are queued in the database."""
CONSUME = _QUEUE.hook(Use.SHARED, "startConsuming(callback, filter, persistent_name)")
"""Reporters and schedulers are fed from the database."""
WAIT = _QUEUE.hook(Use.SHARED, "waitUntilEvent(filter, check_callback)")
"""Buildbot checks only once, and fails on a repeated message."""


@_CONNECTOR.uses(Use.ALWAYS, "classes")
def add_type(name: str, entry: dict[str, Any]) -> None:
    """Adds a type for ``c['mq']``."""
    _CONNECTOR.find().classes[name] = entry


@_REPORTER.uses(Use.SHARED, "_got_event")
def consumer_of(reporter: Any) -> Any:
    """Returns the method with which a reporter subscribes."""
    return reporter._got_event


@Part("buildbot.reporters.http:HttpStatusPush").uses(Use.SHARED, "_http")
@Part("buildbot.util.httpclientservice:HTTPSession").uses(Use.SHARED, "base_url")
def url_of(reporter: Any) -> str:
    """Returns the URL that one of Buildbot's reporters calls; empty if it does not use HTTP."""
    return str(getattr(getattr(reporter, "_http", None), "base_url", ""))


@Part("buildbot.reporters.gerrit_verify_status:GerritVerifyStatusPush").uses(
    Use.SHARED, "_verification_name _reporter"
)
def verification_of(reporter: Any) -> list[Any]:
    """Returns the names under which Gerrit files the statuses of a ``GerritVerifyStatusPush``."""
    return [getattr(reporter, "_verification_name", None), getattr(reporter, "_reporter", None)]
