"""Makes hooks and the REST API answer refused work with 503, and without a traceback."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any, Callable

from buildbot.www.change_hook import ChangeHookResource
from buildbot.www.rest import JSONRPC_CODES, V2RootResource
from twisted.internet import defer
from twisted.spread import pb

from holdfast.buildbot import adapter

if TYPE_CHECKING:
    from collections.abc import Iterator

    from buildbot.master import BuildMaster

    from holdfast.buildbot.adapter.gate import Call
    from holdfast.buildbot.adapter.patches import Patches

NOT_ACTIVE = "this master is not the active one, so nothing was changed; try again in a moment"


class Refusal(pb.Error):
    """Work is not accepted. ``try`` and ``sendchange`` get the message of such an error."""


def install(
    master: BuildMaster, patches: Patches, submit: Call, stands_by: Callable[[], bool]
) -> None:
    """Wraps the resources. ``submit`` gets a hook's changes, and a function that adds them."""

    async def submit_push(stock: Call, resource: Any, changes: Any) -> Any:
        if resource.master is not master:
            return await stock(resource, changes)
        return await submit(changes, lambda: stock(resource, changes))

    def decode(stock: Call, resource: Any, request: Any) -> Any:
        if resource.master is master and stands_by():
            raise Refusal(NOT_ACTIVE)
        return stock(resource, request)

    patches.wrap(ChangeHookResource, adapter.checkpoints.SUBMIT, submit_push)
    patches.wrap(ChangeHookResource, adapter.checkpoints.ANSWER_HOOK, _answer_hook)
    patches.wrap(V2RootResource, adapter.checkpoints.DECODE_CONTROL, decode)
    patches.wrap(V2RootResource, adapter.checkpoints.ANSWER_ERRORS, _answer_errors)


async def _answer_hook(answer: Call, resource: Any, request: Any) -> Any:
    try:
        return await answer(resource, request)
    except Refusal as refusal:
        if request.channel is not None:
            request.setResponseCode(503)
            request.write(str(refusal).encode())
            request.finish()
    # Buildbot would answer a second time.
    return await defer.Deferred()


@contextlib.contextmanager
def _answer_errors(handle: Call, resource: Any, write_error: Call) -> Iterator[None]:
    with handle(resource, write_error):
        try:
            yield
        except Refusal as refusal:
            write_error(str(refusal), 503, JSONRPC_CODES["internal_error"])
