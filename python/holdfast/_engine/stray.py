"""Refuses names with stray characters at their ends, as CRLF or a byte order mark leaves them.

Such a name differs from the one that its user sees, so it would give a second owner or a second
value. The cluster takes any name, and may hold data under this one. So a namespace, a change source
or a master is refused only if it does not exist. Only a stray name costs that lookup.
"""

from __future__ import annotations

from holdfast._engine.credential import hide_tokens
from holdfast.errors import BadRequest, Reason

STRAY = "".join(map(chr, [*range(0x20), *range(0x7F, 0xA0), 0xFEFF]))
"""The control characters, and the byte order mark."""
STRAY_OR_BLANK = STRAY + "".join(
    map(chr, [0x20, 0xA0, 0x1680, *range(0x2000, 0x200B), 0x2028, 0x2029, 0x202F, 0x205F, 0x3000])
)
"""Also Unicode's white space, which is stray in a namespace and before a URI."""


def is_stray(name: str, characters: str = STRAY) -> bool:
    """Whether a name begins or ends with one of these characters."""
    return name != name.strip(characters)


def why_stray(name: str, characters: str = STRAY) -> str:
    """What is wrong with a stray name, as the rest of a sentence about it."""
    return (
        f"begins or ends with an invisible character; did you mean {name.strip(characters)!r}? "
        "Check its file for CRLF, blanks or a byte order mark"
    )


def refusal(kind: str, name: str, characters: str = STRAY) -> BadRequest:
    """The error for a stray name. ``kind`` says what it names."""
    return BadRequest(
        Reason.BAD_REQUEST, hide_tokens(f"{kind} {name!r} {why_stray(name, characters)}")
    )
