"""Makes the REST API write its answers on the reactor's thread.

Buildbot 4.2 and 4.3 call ``request.write`` on a worker thread (its issues 5107 and 8306). If the
client has just left, that corrupts the reactor's table of descriptors, and the master then resets
every new connection, although it stays active.
"""

from __future__ import annotations

import functools
import inspect
from typing import TYPE_CHECKING, Any

from twisted.internet import reactor
from twisted.web import http

from holdfast.buildbot.adapter.parts import Part, Use
from holdfast.buildbot.adapter.patches import Patches, is_of_site

if TYPE_CHECKING:
    from json import JSONEncoder

_REST = Part("buildbot.www.rest:V2RootResource")

WRITE_JSON = _REST.hook(Use.NEVER, "_write_json_data(request, encoder, data)")
"""It is replaced only if it has the fault, so no configuration needs it."""


def mend() -> None:
    """Replaces the faulty function, unless Buildbot or the site has done so."""
    resource = _REST.find()
    found = inspect.getattr_static(resource, WRITE_JSON.name, None)
    # Buildbot's own correction has made it an ordinary method.
    if isinstance(found, staticmethod) and not is_of_site(found.__func__):
        Patches().set(resource, WRITE_JSON, staticmethod(write_json))


@Part("twisted.web.server:Request").uses(Use.NEVER, "_encoder")
def write_json(request: Any, encoder: JSONEncoder, data: Any) -> None:
    """Encodes and compresses an answer on this thread, and queues its write for the reactor.

    It never waits for the reactor, which joins this thread when it stops. The reactor learns of
    this function's end through the same queue, and so finishes the request after the write.
    """
    encoded = bytearray()
    for chunk in encoder.iterencode(data):
        if request.finished or request.channel is None:
            return
        encoded += chunk.encode()
    request.setHeader(b"content-length", b"%d" % len(encoded))
    if request.method == b"HEAD":
        return
    body, write = bytes(encoded), request.write
    compressor = getattr(request, "_encoder", None)
    if compressor is not None:
        # `request.write` would compress on the reactor's thread, which can take seconds.
        body, write = compressor.encode(body), functools.partial(http.Request.write, request)
    reactor.callFromThread(write, body)
