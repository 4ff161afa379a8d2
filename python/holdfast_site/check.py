"""``check``: answers whether this machine may fail now."""

from __future__ import annotations

import time
from pathlib import Path

from . import facts, host, verdict
from .directory import Site
from .errors import Mistake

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
    print(f"Yes. {site.name} may fail, and so may any one machine.")
    own = seen.reports[site.name]
    if own and own.has_address:
        print("It has the site's address, so running builds would start again.")
    return 0
