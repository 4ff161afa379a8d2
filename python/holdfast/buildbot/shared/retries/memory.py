"""Saves and restores what steps have left in their build's memory.

Only the differences from the start of the build are saved, so a retry keeps its own
``buildnumber``. Buildbot's table of properties cannot serve: it is written one property at a time,
and may have values of the interrupted step.
"""

from __future__ import annotations

import json
from typing import Any

from buildbot.process.properties import Secret

from holdfast.buildbot import adapter
from holdfast.buildbot.core.definitions import Walk
from holdfast.buildbot.shared.retries.records import Unsafe


class Memory:
    """The memory of a build whose first step has not started yet."""

    def __init__(self, build: Any) -> None:
        self._build = build
        self._properties = _marks(self._listed_properties())
        self._env = _marks(build.env)
        self._attributes = set(vars(build))
        self._sources = self._mark_sources()

    def inputs(self) -> dict[str, str]:
        """Returns a hash of each property that a retry must start with, too."""
        return {
            f"the property {name!r}": Walk().digest(value)
            for name, (value, _) in self._listed_properties().items()
            if name != "buildnumber"
        }

    def save(self) -> dict[str, Any]:
        """Returns what :meth:`restore` needs, or raises :class:`Unsafe`."""
        build = self._build
        for name, value in vars(build).items():
            # The plug-in itself wraps methods of a running build.
            if name not in self._attributes and not callable(value):
                raise Unsafe(f"a step kept {name!r} in the master's memory")
        if self._mark_sources() != self._sources:
            raise Unsafe("a step changed the build's source stamps or workdir")
        return {
            "properties": self._changes("property", self._properties, self._listed_properties()),
            "runtime": sorted(build.properties.runtime),
            "env": self._changes("environment variable", self._env, build.env),
            "text": self.storable("the build's summary", build.text),
            "secrets": list(adapter.builds.secrets_of(build).values()),
        }

    def storable(self, what: str, value: Any) -> Any:
        """Returns a copy of a value. Raises :class:`Unsafe` if a record must not hold it."""
        try:
            text = json.dumps(value)
        except (TypeError, ValueError):
            text = None
        if text is None or json.loads(text) != value:
            raise Unsafe(f"{what} cannot be stored as JSON")
        if any(
            json.dumps(secret)[1:-1] in text for secret in adapter.builds.secrets_of(self._build)
        ):
            raise Unsafe(f"{what} contains a secret")
        return json.loads(text)

    async def mask_secrets(self, saved: dict[str, Any]) -> None:
        """Reads the secrets of the skipped steps, because Buildbot masks only those it has read."""
        for name in saved["secrets"]:
            try:
                await self._build.render(Secret(name))
            except KeyError as cause:
                raise Unsafe(f"the secret {name!r} no longer exists") from cause

    def restore(self, saved: dict[str, Any]) -> None:
        """Applies a result of :meth:`save`."""
        build, properties = self._build, self._build.properties
        for name, (value, source) in saved["properties"]["set"].items():
            properties.setProperty(name, value, source)
        for name in saved["properties"]["removed"]:
            del properties.properties[name]
        properties.runtime.update(saved["runtime"])
        build.env.update(saved["env"]["set"])
        for name in saved["env"]["removed"]:
            del build.env[name]
        build.text = saved["text"]

    def _changes(self, kind: str, before: dict[str, str], now: dict[str, Any]) -> dict[str, Any]:
        changed = [name for name, mark in _marks(now).items() if mark != before.get(name)]
        return {
            "set": {name: self.storable(f"the {kind} {name!r}", now[name]) for name in changed},
            "removed": sorted(before.keys() - now.keys()),
        }

    def _listed_properties(self) -> dict[str, list[Any]]:
        return {name: list(pair) for name, pair in self._build.properties.asDict().items()}

    def _mark_sources(self) -> str:
        stamps = [(one.asDict(), sorted(vars(one))) for one in self._build.sources]
        return repr((stamps, self._build.workdir))


def _marks(values: dict[str, Any]) -> dict[str, str]:
    """Returns texts that differ when a step has replaced a value, or has changed it in place."""
    return {name: repr(value) for name, value in values.items()}
