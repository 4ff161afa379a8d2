"""Keeps the logins in repositories' URLs out of the cluster and the log.

Buildbot names most pollers after their URL, and each master may have its own token there.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterable

_LOGIN = re.compile(r"(https?://)[^/\s]*@|(://[^/\s:@]*):[^/\s]*(?=@)")
"""With HTTP, the user is often the token. With ssh, the user can select the repository."""


def without_logins(text: str) -> str:
    """Removes the login from each HTTP or HTTPS URL in a text, and the password from others."""
    return _LOGIN.sub(r"\1\2", text)


def with_login(url: str, own_urls: Iterable[str], sources: Iterable[Any]) -> str:
    """Returns a URL as this master spells it, in the given URLs or in its change sources."""
    known = [*own_urls, *(getattr(one, "repourl", None) for one in sources)]
    return next((x for x in known if isinstance(x, str) and without_logins(x) == url), url)
