"""Warns of stray characters at the ends of a name, as CRLF or a byte order mark leaves them.

Such a name is valid and may hold data, so it is used as it is. But it differs from the name that
its user sees.
"""

from __future__ import annotations

import logging

from holdfast._engine.credential import hide_tokens

log = logging.getLogger("holdfast")

STRAY = "".join(map(chr, [*range(0x20), *range(0x7F, 0xA0), 0xFEFF]))
"""The control characters, and the byte order mark."""
WARNINGS_MAX = 256
"""The number of different warnings in a process. Further ones would only fill the log."""

_warned: set[int] = set()
"""The hashes of this process's warnings."""


def warn_of_stray(kind: str, name: object) -> None:
    """Warns if a name begins or ends with a stray character. ``kind`` says what it names."""
    if isinstance(name, str) and (name[:1] in STRAY or name[-1:] in STRAY) and name:
        warn_once(
            f"{kind} {name!r} begins or ends with an invisible character, so it is not "
            f"{name.strip(STRAY)!r}; check its file for CRLF or a byte order mark"
        )


def warn_once(warning: str) -> None:
    """Logs a warning once in a process."""
    if len(_warned) < WARNINGS_MAX and hash(warning) not in _warned:
        _warned.add(hash(warning))
        log.warning("%s", hide_tokens(warning))
