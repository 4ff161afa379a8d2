"""``check``: answers whether this machine may fail now."""

from __future__ import annotations

import contextlib
import socket
import time
import urllib.parse
from pathlib import Path

from . import facts, host, verdict
from .directory import Site
from .errors import Mistake
from .settings import Settings

WAIT_S = 600
_PAUSE_S = 5


def check(site: Site, metrics: Path | None, wait_s: float) -> int:
    """Prints the answer, and returns the exit code."""
    if not site.is_founded:
        raise Mistake(f"{site.path} is not a founded site", "copy it from a machine of the site")
    deadline, said = time.monotonic() + wait_s, ""
    while True:
        seen = facts.gather(site)
        found = verdict.problems(site.settings, seen)
        if not found or time.monotonic() >= deadline:
            break
        if found[0].what != said:
            said = found[0].what
            host.say(f"Waiting: {said}")
        time.sleep(_PAUSE_S)
    if metrics:
        host.write(metrics, verdict.metrics(found, seen.now), mode=0o644)
    if found:
        print(f"No. Mend this before {site.name} or another machine fails:")
        for one in found:
            print(f"  {one.check}: {one.what}\n     help: {one.help}")
        return 1
    single = database_machine(site.settings)
    if single == site.name:
        print(f"No. {site.name} has the only database, so the site stops with it.")
        return 1
    exception = f" but {single}, which has the only database" if single else ""
    print(f"Yes. {site.name} may fail, and so may any one machine{exception}.")
    own = seen.reports[site.name]
    if own and own.has_address:
        print("It has the site's address, so running builds would start again.")
    for note in verdict.notes(seen):
        print(note)
    return 0


def database_machine(settings: Settings) -> str | None:
    """The machine that the site's own database is on, if it is one of the site's."""
    server = urllib.parse.urlsplit(settings.database).hostname
    if server and server not in settings.machines:
        with contextlib.suppress(OSError):
            server = socket.gethostbyname(server)
    return next((name for name, ip in settings.machines.items() if server in (name, ip)), None)
