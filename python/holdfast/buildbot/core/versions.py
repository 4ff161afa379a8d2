"""The versions of Buildbot: an older one is an error, and a newer one gets a warning."""

from __future__ import annotations

import re
import warnings
from typing import Any

import buildbot
from buildbot import config
from buildbot.util.service import BuildbotService

OLDEST = (4, 2)
"""The oldest supported version of Buildbot."""
NEWEST = (4, 4, 0)
"""The newest tested version. Its first release candidate was tested."""


def is_served() -> bool:
    """Returns whether the plugin supports the installed version of Buildbot."""
    return is_at_least(OLDEST)


def is_at_least(oldest: tuple[int, int]) -> bool:
    """Returns whether the installed Buildbot has this version, a later one, or an unknown one."""
    version = _installed()
    return version is None or version >= oldest


def warn_if_untested() -> None:
    """Warns in ``buildbot checkconfig`` and in the master's log if Buildbot is too new."""
    if (_installed() or OLDEST) > NEWEST:
        tested = ".".join(map(str, NEWEST))
        warnings.warn(
            f"Holdfast is tested with Buildbot up to {tested}; this is Buildbot "
            f"{buildbot.version}. Try a fail-over before you rely on it",
            stacklevel=1,
        )


def _installed() -> tuple[int, ...] | None:
    version = re.match(r"(\d+)\.(\d+)(?:\.(\d+))?", buildbot.version)
    return None if version is None else tuple(map(int, version.groups("0")))


class Unserved(BuildbotService):
    """Replaces the plugin if Buildbot is too old, so that ``checkconfig`` reports one error."""

    name = "Holdfast"

    def checkConfig(self, *_args: Any, **_kwargs: Any) -> None:  # noqa: N802
        """Reports the error."""
        config.error(
            f"Holdfast works with Buildbot 4.2 to 4.4; this is Buildbot {buildbot.version}"
        )

    def access(self, *_args: Any, **_kwargs: Any) -> Unserved:
        """Stands in for ``HoldfastLock.access``, so that no other error hides the first."""
        return self
