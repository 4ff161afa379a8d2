"""The location of a cluster, parsed from a URI."""

from __future__ import annotations

import math
from dataclasses import dataclass

from holdfast._engine.credential import NOT_A_PATH, VARIABLE, Credential, is_secret, path_of
from holdfast._engine.endpoint import split
from holdfast.errors import AccessDenied
from holdfast.persistence.uri import Uri

WAIT = 60.0
"""The default timeout of calls, in seconds: longer than an election, a restart or a short network
failure, so that programs do not notice them."""
_WAIT_MAX = 43_200.0
"""The longest timeout, in seconds: half of the longest idle time of a session."""
_PORT = 7480
"""The default port."""
_SESSION_IDLE = 600.0
_SECURED = "holdfast+tls"


@dataclass(frozen=True)
class Location:
    """A cluster, and a namespace in it."""

    endpoints: tuple[str, ...]
    """The nodes to contact first, as ``host:port``; if empty, those in the credential file."""
    namespace: str = "default"
    wait: float = WAIT
    """The timeout of calls, in seconds."""
    credential: str | None = None
    """The path of the credential file; None for plain text."""

    @classmethod
    def of(cls, uri: Uri) -> Location:
        """Parses ``holdfast://HOST:PORT[,HOST:PORT…]/NAMESPACE``, also with ``holdfast+tls``.

        Raises:
            BadUri: The message says what is wrong.
        """
        endpoints = _hosts(uri, uri.authority)
        is_secured = uri.scheme == _SECURED
        if not endpoints and not is_secured:
            raise uri.bad("it has no host; write holdfast://HOST:PORT/NAMESPACE")
        wait, file = WAIT, None
        for name, value in uri.query:
            if name == "peers":
                endpoints += _hosts(uri, value)
            elif name == "timeout_s":
                wait = _seconds(uri, value)
            elif name == "credential":
                if not is_secured:
                    raise uri.bad(f"a credential needs TLS; write {_SECURED}://")
                file = value
            else:
                others = "credential, peers" if is_secured else "peers"
                known = f"the parameters are {others} and timeout_s"
                raise uri.bad(f"unknown parameter {name!r}; {known}")
        path = _path(uri, file) if is_secured else None
        return cls(tuple(endpoints), _namespace(uri) or _default(uri, path), wait, path)

    @property
    def name(self) -> str:
        """The URI, without its parameters."""
        scheme = "holdfast" if self.credential is None else _SECURED
        return f"{scheme}://{','.join(self.endpoints)}/{_spelt(self.namespace)}"

    @property
    def session_idle(self) -> float:
        """The idle time of the session, in seconds. A write may take half of it."""
        return max(_SESSION_IDLE, 2 * self.wait)


def _namespace(uri: Uri) -> str:
    """The namespace in a URI; empty if it has none."""
    written = uri.text.partition("?")[0].partition("://")[2].partition("/")[2]
    if written.endswith("/"):
        raise uri.bad(
            f"it ends with a slash; write {written.rstrip('/')!r}, "
            f"or {_spelt(written)!r} for the namespace {uri.path[1:]!r}"
        )
    return uri.path[1:]


def _default(uri: Uri, credential: str | None) -> str:
    """The namespace of a URI that names none."""
    try:
        own = None if credential is None else Credential.read(credential).namespace
    except AccessDenied:
        # The first call reports it.
        return "default"
    if not own and uri.path:
        # This is what an unset variable leaves of `holdfast://HOST/$NAMESPACE`.
        raise uri.bad("its namespace is empty; write one after the slash, such as default")
    return own or "default"


def _spelt(namespace: str) -> str:
    """Escapes a slash at the end."""
    return namespace[:-1] + "%2F" if namespace.endswith("/") else namespace


def _path(uri: Uri, given: str | None) -> str:
    path = path_of(given)
    if path is None:
        raise uri.bad(f"it has no credential; add ?credential=PATH, or set {VARIABLE}")
    if is_secret(path):
        raise uri.bad(NOT_A_PATH)
    return path


def _hosts(uri: Uri, text: str) -> list[str]:
    return [_with_port(uri, host) for host in text.split(",") if host]


def _with_port(uri: Uri, host: str) -> str:
    """Adds the default port to a host without one."""
    try:
        name, port = split(host, _PORT)
    except ValueError:
        raise uri.bad(f"{host!r} is not of the form HOST or HOST:PORT") from None
    return f"[{name}]:{port}" if host.startswith("[") else f"{name}:{port}"


def _seconds(uri: Uri, text: str) -> float:
    try:
        wait = float(text)
    except ValueError:
        wait = math.nan
    if not 0.001 <= wait <= _WAIT_MAX:
        most = f"{_WAIT_MAX:.0f}"
        raise uri.bad(f"timeout_s is {text!r}; it must be 0.001 to {most} seconds")
    return wait
