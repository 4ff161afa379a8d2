"""A site's override of a hook gets its arguments, and may return anything."""

# guarantee: custom-code-runs-unchanged

from __future__ import annotations

from types import SimpleNamespace

import pytest
from twisted.internet import defer

from holdfast.buildbot.adapter.patches import Patches
from holdfast.buildbot.adapter.workers import START_INSTANCE


def own(job="default", size=1, *, f=None):
    return job, size, f


async def own_coroutine(job):
    return own(job)


def wrapped(function, *wrappers):
    worker = SimpleNamespace(start_instance=function)
    for wrapper in wrappers:
        Patches().wrap(worker, START_INSTANCE, wrapper)
    return worker.start_instance


async def awaiting(start, build):
    return await start(build)


@pytest.mark.parametrize(
    "inner",
    [awaiting, lambda start, build: start(build), lambda start, *any_: start(*any_)],
)
@pytest.mark.parametrize(
    ("args", "kwargs"),
    [([], {}), (["b", 2], {}), (["b"], {"f": 3}), ([], {"size": 2, "job": "b"})],
)
def test_further_renamed_and_default_arguments_pass_all_wrappers(inner, args, kwargs):
    assert wrapped(own, inner, awaiting)(*args, **kwargs).result == own(*args, **kwargs)


@pytest.mark.parametrize("function", [own, own_coroutine, lambda job: defer.succeed(own(job))])
def test_wrapper_can_await_any_result(function):
    assert wrapped(function, awaiting)("b").result == own("b")


def test_wrong_call_is_still_refused():
    with pytest.raises(TypeError, match="colour"):
        wrapped(own, lambda start, build: start(build))(colour="red")
