"""Checks a restart for a supervisor of release 0.5.0, which ignores all that it does not know."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from holdfast.buildbot.supervisor.environment import Environment, listed
from holdfast.buildbot.supervisor.neighbours import Supervisor
from holdfast.buildbot.supervisor.wire import Failure

_FULL_STOP = (
    "this needs one full stop: holdfast-buildbot stop --clean, then holdfast-buildbot start; "
    "under systemd, restart the unit"
)


def environment_of(supervisor: Supervisor) -> Environment:
    """Returns the environment that a supervisor of 0.5.0 gives each master."""
    entries = os.fsdecode(Path(f"/proc/{supervisor.pid}/environ").read_bytes()).split("\0")
    return Environment(supervisor.python, dict(x.split("=", 1) for x in entries if "=" in x))


def check(request: dict[str, Any], running: Environment | None, pid: int) -> list[str]:
    """Returns warnings, or raises a failure if the restart would not be what was asked for."""
    for key, flag in (("is_urgent", "--now"), ("replaces_variables", "--replace-env")):
        if request[key]:
            raise _cannot(f"it does not know {flag}")
    if running is None:
        return ["the running supervisor is of Holdfast 0.5.0, and keeps its Python and variables"]
    wanted, warnings = running.asked(request, pid)
    if not running.has_python(wanted.python):
        raise _cannot(f"it would use {running.python}, not {wanted.python}")
    changed = {name for name, _ in wanted.variables.items() - running.variables.items()}
    # Python sets this one itself, and the kernel does not show that (PEP 538).
    changed.discard("LC_CTYPE")
    if "PYTHONPATH" in changed:
        raise _cannot("it would keep the old PYTHONPATH")
    return [f"the masters keep their {listed(changed)}; {_FULL_STOP}"] if changed else warnings


def _cannot(cause: str) -> Failure:
    what = "the running supervisor is of Holdfast 0.5.0, and cannot do this restart"
    return Failure("old-supervisor", what, cause, _FULL_STOP)
