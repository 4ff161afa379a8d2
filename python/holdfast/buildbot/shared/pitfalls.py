"""Finds what Buildbot keeps in one master's memory or directory, for ``buildbot checkconfig``.

These are warnings, because one master's configuration does not show what the others have.
"""

from __future__ import annotations

import warnings
from types import CodeType
from typing import TYPE_CHECKING, Any, NamedTuple

from buildbot.interfaces import ILatentWorker
from buildbot.locks import MasterLock
from buildbot.warnings import ConfigWarning

from holdfast.buildbot.core.definitions import Walk, stock_bases

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

NAMES_MAX = 10
"""How many names one warning lists."""


class Pitfall(NamedTuple):
    """The text of a warning."""

    problem: str
    remedy: str
    applies_with_standby: bool = False


PITFALLS = {
    "master-lock": Pitfall(
        "a MasterLock counts on each active master alone",
        "Use util.HoldfastLock, or set standby=True",
    ),
    "latent-worker": Pitfall(
        "each active master starts a latent worker, and it may log in at the wrong one",
        "List it on one master and give it that master's own address, or set standby=True",
    ),
    "try": Pitfall(
        "a Try scheduler runs on one master, and the others refuse its clients",
        "List it on one master and give clients that master's own address, or set standby=True",
    ),
    "bot": Pitfall(
        "a chat bot connects from each active master",
        "Wrap it in util.HoldfastOne, or set standby=True",
    ),
    "master-files": Pitfall(
        "files on one master are missing on the others",
        "Keep them in a directory that all masters mount, or copy them to each master",
        applies_with_standby=True,
    ),
    "master-command": Pitfall(
        "a MasterShellCommand sees only the master that runs its build",
        "Give all masters its programs and share its files, or run it on a worker",
        applies_with_standby=True,
    ),
}
_BY_CLASS = {
    "Try_Userpass": "try",
    "IRC": "bot",
    "TelegramBot": "bot",
    "Try_Jobdir": "master-files",
    "FileUpload": "master-files",
    "MultipleFileUpload": "master-files",
    "DirectoryUpload": "master-files",
    "FileDownload": "master-files",
    "MasterShellCommand": "master-command",
}


def warn(config: Any, filename: str, silenced: Collection[str], *, has_standby: bool) -> None:
    """Gives one warning for each kind of pitfall. ``silenced`` has ``KIND`` or ``KIND:NAME``."""
    try:
        pitfalls = list(_find(config))
    except Exception as error:
        # The walk meets the site's own objects, and must not keep a configuration from loading.
        text = f"Holdfast: cannot check this configuration for several masters: {error!r}"
        warnings.warn_explicit(text, ConfigWarning, filename, 0)
        return
    found: dict[str, dict[str, str]] = {}
    for kind, name, place in pitfalls:
        applies = PITFALLS[kind].applies_with_standby or not has_standby
        if applies and kind not in silenced and f"{kind}:{name}" not in silenced:
            found.setdefault(kind, {}).setdefault(name, place)
    for kind, places in found.items():
        names = [f"{name!r}{place}" for name, place in places.items()]
        more = f" and {len(names) - NAMES_MAX:,} more" if len(names) > NAMES_MAX else ""
        text = (
            f"Holdfast: {PITFALLS[kind].problem}: {', '.join(names[:NAMES_MAX])}{more}. "
            f"{PITFALLS[kind].remedy}. To hide this warning, give util.Holdfast silence=[{kind!r}]"
        )
        warnings.warn_explicit(text, ConfigWarning, filename, 0)


def _find(config: Any) -> Iterator[tuple[str, str, str]]:
    """Yields the kind, the name and the place of each pitfall."""
    for service in (*config.schedulers.values(), *config.services.values()):
        for name in stock_bases(type(service), _BY_CLASS):
            yield _BY_CLASS[name], service.name, ""
    walk = Walk()
    for worker in config.workers:
        if ILatentWorker.providedBy(worker):
            yield "latent-worker", worker.name, ""
        for kind, name in _among(walk.through(getattr(worker, "access", None))):
            yield kind, name, f" (first on worker {worker.name!r})"
    for builder in config.builders:
        for kind, name in _among(walk.through((builder.locks, builder.factory))):
            yield kind, name, f" (first in builder {builder.name!r})"


def _among(parts: Iterator[Any]) -> Iterator[tuple[str, str]]:
    for part in parts:
        if isinstance(part, MasterLock):
            # A HoldfastLock is a MasterLock, too.
            if not part.lockClass.__module__.startswith("holdfast."):
                yield "master-lock", str(part.name)
        elif isinstance(part, type):
            yield from ((_BY_CLASS[name], name) for name in stock_bases(part, _BY_CLASS))
        elif isinstance(part, CodeType):
            # A renderer that makes a lock, or a step that adds steps.
            yield from ((_BY_CLASS[name], name) for name in part.co_names if name in _BY_CLASS)
            if "MasterLock" in part.co_names:
                yield "master-lock", f"{part.co_name}()"
        elif isinstance(part, dict) and part.get("autoRelease") is True:
            # With this argument, the step counts releases in a file on the master.
            yield "master-files", "RpmBuild"
