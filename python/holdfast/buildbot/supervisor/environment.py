"""The Python and the variables with which masters start. A restart may bring new ones.

A caller's shell may lack the site's secrets, so the caller's variables count only with
``--replace-env``, or in the unit's ``ExecReload``. No message shows the value of a variable.
"""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

NAMES_SHOWN_MAX = 10
_OF_SUPERVISOR = {
    *("LISTEN_FDS", "LISTEN_FDNAMES", "LISTEN_PID", "LISTEN_PIDFDID", "NOTIFY_SOCKET"),
    *("WATCHDOG_PID", "WATCHDOG_USEC", "MAINPID", "MAINPIDFDID", "SYSTEMD_EXEC_PID"),
    *("JOURNAL_STREAM", "INVOCATION_ID", "CREDENTIALS_DIRECTORY"),
    *("MEMORY_PRESSURE_WATCH", "MEMORY_PRESSURE_WRITE", "PWD", "OLDPWD", "SHLVL", "_"),
    "HOLDFAST_GRANTS",
}
"""The variables that are never taken from a caller.

systemd and shells set them for each process; see systemd.exec(5). The masters run under the claims
and locks of the supervisor, and outlive those of a caller.
"""


@dataclass(frozen=True)
class Environment:
    """What a master is started with."""

    python: str
    variables: Mapping[str, str] = field(repr=False)

    def asked(self, request: Mapping[str, Any], supervisor: int) -> tuple[Environment, list[str]]:
        """Returns the environment that a restart asks for, and warnings for its caller."""
        python = request.get("python") or self.python
        mine, theirs = self.variables, request.get("variables", self.variables)
        new = {name: value for name, value in theirs.items() if name not in _OF_SUPERVISOR}
        kept = {name: value for name, value in mine.items() if name in _OF_SUPERVISOR}
        warnings = []
        if request.get("replaces_variables"):
            mine = {**kept, **new}
        elif theirs.get("MAINPID") == str(supervisor):
            # A script in ``ExecStart`` may have added secrets.
            if lacking := mine.keys() - kept.keys() - new.keys():
                warnings.append(
                    f"the masters keep variables that the unit does not set: {_listed(lacking)}. "
                    "restart --replace-env drops them"
                )
            if new.get("PATH") not in (None, mine.get("PATH")):
                warnings.append(
                    "the masters get the unit's PATH, which differs from their last one"
                )
            mine = {**mine, **new}
        elif theirs.get("PYTHONPATH", "") != mine.get("PYTHONPATH", ""):
            warnings.append(
                "the masters keep their PYTHONPATH, which differs from this command's. "
                "restart --replace-env gives them this command's variables"
            )
        return Environment(python, mine), warnings

    def has_python(self, other: str) -> bool:
        """Whether a path names this Python. Virtual environments differ only in their folders."""

        def identity(path: str) -> tuple[str, str]:
            return os.path.realpath(os.path.dirname(path)), os.path.realpath(path)

        return identity(self.python) == identity(other)


def _listed(names: Iterable[str]) -> str:
    """Returns the first few names of the given variables, for a message."""
    ordered = sorted(names)
    more = " and others" if len(ordered) > NAMES_SHOWN_MAX else ""
    return ", ".join(ordered[:NAMES_SHOWN_MAX]) + more
