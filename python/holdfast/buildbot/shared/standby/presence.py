"""Orders the workers' events for services, as a single master would. No clock and no IO.

A worker that moves leaves one master and logs in at another. The heir's services never saw its
first login, and may hear of the second one before the logout.

Invariant: for each worker, ``connected`` and ``disconnected`` alternate, and begin with the former.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Callable

Message = tuple[tuple[str, ...], Any]

_CONNECTED, _DISCONNECTED = "connected", "disconnected"


class Presence:
    """What one master's services know. ``here`` returns the ids of that master's workers."""

    def __init__(self, here: Callable[[], Collection[int]]) -> None:
        self._here = here
        self._logins: dict[str, Any] = {}
        """The message of each connected worker, by its id."""

    def connected(self) -> list[Message]:
        """Returns the logins of the connected workers."""
        return [(("workers", id_, _CONNECTED), data) for id_, data in self._logins.items()]

    def unknown(self, logins: list[Message]) -> list[Message]:
        """Returns the logins in another master's :meth:`connected` that are unknown here."""
        return [(tuple(key), data) for key, data in logins if key[1] not in self._logins]

    def told(self, key: tuple[str, ...], data: Any) -> list[Message]:
        """Returns what the services get for a message."""
        if key[::2] not in (("workers", _CONNECTED), ("workers", _DISCONNECTED)):
            return [(key, data)]
        id_, was_connected = key[1], key[1] in self._logins
        login, logout = ((("workers", id_, event), data) for event in (_CONNECTED, _DISCONNECTED))
        if key[2] == _CONNECTED:
            self._logins[id_] = data
            return [logout, login] if was_connected else [login]
        if id_ in map(str, self._here()):
            # That was an earlier connection, whose end is told together with the new login.
            return []
        self._logins.pop(id_, None)
        return [logout] if was_connected else [login, logout]
