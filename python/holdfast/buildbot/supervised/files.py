"""Tells the site's own files from installed ones: for errors, and to see what a master loads."""

from __future__ import annotations

import contextlib
import hashlib
import os
import sys
import traceback
from typing import TYPE_CHECKING

import holdfast

if TYPE_CHECKING:
    from collections.abc import Iterable

FILES_MAX = 500
"""Keeps a report smaller than a socket's buffer."""
_INSTALLED = (os.path.dirname(os.__file__) + os.sep, os.path.dirname(holdfast.__file__) + os.sep)


class Loaded:
    """The digests of the site's files, each as of the time when this master loaded it."""

    def __init__(self) -> None:
        self.digests: dict[str, str] = {}
        self._specs: dict[str, object] = {}

    def add(self, paths: Iterable[str]) -> None:
        """Records files that were just read, and the modules that were imported or reloaded."""
        fresh = list(paths)
        for module in list(sys.modules.values()):
            # Not ``getattr``, which makes a lazy module load.
            spec = vars(module).get("__spec__") if type(module) is type(sys) else None
            path = spec.origin if spec is not None and spec.has_location else None
            if path and not _is_installed(path) and self._specs.get(path) is not spec:
                self._specs[path] = spec
                fresh.append(path)
        for path in fresh:
            name = os.path.relpath(path)
            if name in self.digests or len(self.digests) < FILES_MAX:
                # A file may be missing, or be inside an archive.
                with contextlib.suppress(OSError), open(path, "rb") as file:
                    self.digests[name] = hashlib.sha256(file.read()).hexdigest()[:12]


def describe(error: BaseException) -> str:
    """Describes an error, with the last place in the site's own files."""
    error = first_cause(error)
    listed = getattr(error, "errors", None)
    if isinstance(listed, list) and listed:
        return "\n".join(map(str, listed))
    frames = traceback.extract_tb(error.__traceback__)
    own = [one for one in frames if not _is_installed(one.filename)]
    place = f" ({os.path.basename(own[-1].filename)}, line {own[-1].lineno})" if own else ""
    return f"{type(error).__name__}: {error}{place}"


def first_cause(error: BaseException) -> BaseException:
    """Unwraps the error of several Deferreds."""
    while hasattr(error, "subFailure"):
        error = error.subFailure.value
    return error


def _is_installed(path: str) -> bool:
    return path.startswith((*_INSTALLED, "<")) or "site-packages" in path or "dist-packages" in path
