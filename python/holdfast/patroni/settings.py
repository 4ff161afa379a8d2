"""The section ``holdfast`` of Patroni's configuration."""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from holdfast._engine.credential import Credential, hide_tokens, path_of
from holdfast._engine.endpoint import split

_KEYS = ("credential", "endpoints", "hosts", "store_namespace")
_COPIED = ("namespace", "name", "scope", "site", "loop_wait", "patronictl", "ttl", "retry_timeout")
"""Patroni copies these keys from the top level into the section."""


@dataclass(frozen=True)
class Settings:
    """Where the store's data is."""

    endpoints: tuple[str, ...]
    """Empty if those of the credential file apply."""
    credential: str | None
    namespace: str

    @classmethod
    def of(cls, section: Mapping[str, Any]) -> Settings:
        """Checks a section.

        Raises:
            ValueError: a setting is wrong.
            AccessDenied: the credential file cannot be used.
        """
        for key in ("credential", "store_namespace"):
            if not isinstance(section.get(key, ""), str):
                raise ValueError(f"{key} must be a string")
        path = path_of(section.get("credential"))
        credential = Credential.read(path) if path else None
        # Patroni reads `hosts` from its environment, too, but no key called `endpoints`.
        given = section.get("hosts") or section.get("endpoints") or os.getenv("HOLDFAST_ENDPOINTS")
        listed = given if isinstance(given, list) else str(given or "").replace(",", " ").split()
        endpoints = tuple(hide_tokens(str(one)) for one in listed)
        effective = endpoints or (credential.endpoints if credential else ())
        if not effective:
            raise ValueError("set credential to a file, or endpoints to a list of host:port")
        for endpoint in effective:
            split(endpoint)
        namespace = section.get("store_namespace") or (credential.namespace if credential else None)
        return cls(endpoints, path, namespace or "patroni")


def unknown_keys(section: Mapping[str, Any]) -> list[str]:
    """Returns the keys without a meaning. A later Patroni may copy more, so they are no error."""
    return [key for key in section if key not in _KEYS + _COPIED]
