"""The URIs that name stores."""

from __future__ import annotations

import re
from dataclasses import dataclass

from holdfast._engine.credential import hide_tokens
from holdfast._engine.stray import STRAY_OR_BLANK
from holdfast.persistence.errors import BadUri

__all__ = ["Uri", "hide_tokens", "is_scheme", "refuse_near_uri"]

_SCHEME = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*")
"""RFC 3986, section 3.1."""
_LOST_SLASH = re.compile(r"(holdfast(?:\+tls)?):/(?!/)", re.IGNORECASE)
_ENDPOINT = re.compile(r"(\[[^/]+\]|[^/:,]+):\d{1,5}($|[,/])")


@dataclass(frozen=True)
class Uri:
    """A parsed URI: ``scheme://authority/path?name=value&…``, or a plain path for a file."""

    scheme: str
    """The scheme, in lower case; ``file`` for a plain path."""
    authority: str
    """The hosts, between ``//`` and the path."""
    path: str
    """The path, from its first ``/`` on, decoded."""
    query: tuple[tuple[str, str], ...]
    """The parameters after ``?``, decoded, in order."""
    text: str

    @classmethod
    def parse(cls, text: str) -> Uri:
        """Parses a URI.

        Raises:
            BadUri: The text is empty, or a decoded part is not valid UTF-8.
        """
        if not text:
            raise BadUri(text, "it is empty")
        scheme, separator, rest = text.partition("://")
        if not separator or not is_scheme(scheme):
            return cls("file", "", text, (), text)
        # Errors quote URIs, and programs write them to files.
        text, rest = hide_tokens(text), hide_tokens(rest)
        place, _, query = rest.partition("?")
        authority, slash, path = place.partition("/")
        pairs = []
        for pair in filter(None, query.split("&")):
            name, _, value = pair.partition("=")
            pairs.append((_decode(name, text), _decode(value, text)))
        return cls(scheme.lower(), authority, _decode(slash + path, text), tuple(pairs), text)

    def bad(self, why: str) -> BadUri:
        """The error to raise from a constructor that cannot use this URI."""
        return BadUri(self.text, why)

    def __str__(self) -> str:
        return self.text


def is_scheme(text: str) -> bool:
    """Whether the text is a letter followed by letters, digits, ``+``, ``-`` and ``.``."""
    return _SCHEME.fullmatch(text) is not None


def refuse_near_uri(path: str) -> None:
    """Refuses a plain path that was probably meant as a URI.

    ``pathlib`` drops one slash of a URI, and a file may put a blank or a byte order mark before it.

    Raises:
        BadUri: The message gives the URI, and the spelling for a directory.
    """
    bare = path.strip(STRAY_OR_BLANK)
    scheme, separator, _ = bare.partition("://")
    if separator and is_scheme(scheme):
        meant = bare
    elif _LOST_SLASH.match(bare):
        meant = bare.replace(":/", "://", 1)
    elif _ENDPOINT.match(bare):
        meant = f"holdfast://{bare}"
    else:
        return
    why = f"it looks like a URI, but is a path; write {meant!r}, or {'./' + path!r} for a directory"
    raise BadUri(hide_tokens(path), hide_tokens(why))


def _decode(text: str, uri: str) -> str:
    """Percent-decoding: RFC 3986, section 2.1."""
    head, *escaped = text.split("%")
    decoded = bytearray(head.encode())
    for part in escaped:
        digits = part[:2]
        if re.fullmatch(r"[0-9A-Fa-f]{2}", digits) is None:
            raise BadUri(uri, "it has an invalid % escape")
        decoded.append(int(digits, 16))
        decoded += part[2:].encode()
    try:
        return decoded.decode()
    except UnicodeDecodeError:
        raise BadUri(uri, "it has an invalid % escape") from None
