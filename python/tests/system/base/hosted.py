"""A worker process that starts a master: ``hosted.py FLAVOUR``, or an application of a server.

``HOSTED`` is ``DIRECTORY SOURCE NAME TTL GRACE``. In that directory, a step appends
``begin PID TOKEN`` and ``end PID TOKEN`` to ``steps``. While the file ``fail`` exists, the work
appends ``fail PID TOKEN`` and raises. The file ``PID.status`` has the master's status.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
import threading
import time
from functools import partial
from pathlib import Path

from holdfast import Client, aio

PLACE, SOURCE, NAME, TTL, GRACE = os.environ["HOSTED"].split()
DIRECTORY = Path(PLACE)
STEP = 0.05

logging.basicConfig(
    level=logging.INFO, format="%(created).3f %(process)d %(levelname)s %(message)s"
)


@contextlib.contextmanager
def step(turn):
    def note(word):
        with open(DIRECTORY / "steps", "a") as file:
            file.write(f"{word} {os.getpid()} {turn.fence.token}\n")

    if (DIRECTORY / "fail").exists():
        note("fail")
        raise ValueError("planted")
    note("begin")
    try:
        yield partial(turn.state.object("job", "Poller").update, "steps", lambda n: n + 1, 0)
    finally:
        note("end")


def blocking_work(turn):
    while not turn.is_stopping:
        with step(turn) as count:
            time.sleep(STEP)
            count()


async def work(sleep, turn):
    while not turn.is_stopping:
        with step(turn) as count:
            await sleep(STEP)
            await count()


def start(client, work):
    master = client.standby(SOURCE, NAME, ttl=float(TTL), grace=float(GRACE)).start(work)

    def publish():
        path, last = DIRECTORY / f"{os.getpid()}.status", None
        while True:
            if (status := master.status) != last:
                path.write_text(last := status)
            time.sleep(STEP)

    threading.Thread(target=publish, daemon=True).start()
    return master


def asgi():
    """A FastAPI application, for ``uvicorn --factory``."""
    from fastapi import FastAPI

    @contextlib.asynccontextmanager
    async def lifespan(_):
        async with start(aio.Client(), partial(work, asyncio.sleep)):
            yield

    async def hold():
        await asyncio.to_thread(hold_request)

    app = FastAPI(lifespan=lifespan)
    app.get("/hold")(hold)
    return app


def wsgi():
    """A Django application, for gunicorn."""
    from django.conf import settings
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpResponse
    from django.urls import path

    routes = (path("hold", lambda _: HttpResponse(hold_request())),)
    settings.configure(ROOT_URLCONF=routes, ALLOWED_HOSTS=["*"], SECRET_KEY="test")
    application = get_wsgi_application()
    start(Client(), blocking_work)
    return application


def hold_request():
    """Keeps a request running until the test removes the file ``PID.request``."""
    request = DIRECTORY / f"{os.getpid()}.request"
    request.touch()
    while request.exists():
        time.sleep(STEP)
    return "done"


async def serve_with_asyncio():
    terminated = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminated.set)
    start(aio.Client(), partial(work, asyncio.sleep))
    await terminated.wait()


def main(flavour):
    """Ends normally at SIGTERM, and never stops its master itself."""
    if flavour == "twisted":
        from twisted.internet import reactor, task

        import holdfast.twisted

        twisted_work = partial(work, partial(task.deferLater, reactor))
        reactor.callWhenRunning(start, holdfast.twisted.Client(), twisted_work)
        reactor.run()
    elif flavour == "asyncio":
        asyncio.run(serve_with_asyncio())
    else:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        start(Client(), blocking_work)
        while True:
            time.sleep(STEP)


if __name__ == "__main__":
    main(sys.argv[1])
