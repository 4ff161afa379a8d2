"""Tells which steps may run again in the directory that their interrupted run has left."""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from typing import Any

from buildbot.steps import shell, transfer
from buildbot.steps.cmake import CMake
from buildbot.steps.shellsequence import ShellSequence
from buildbot.steps.source.base import Source
from buildbot.steps.trigger import Trigger

from holdfast.buildbot import adapter

_SHELLS = (shell.ShellCommand, shell.WarningCountingShellCommand, ShellSequence, CMake)
"""The steps whose result depends only on exit codes, unless they have a log observer."""
_DO_ALL_AGAIN = (
    Source,
    Trigger,
    transfer.FileUpload,
    transfer.DirectoryUpload,
    transfer.MultipleFileUpload,
    transfer.FileDownload,
    transfer.StringDownload,
)


def is_repeatable(step: Any, marked: Iterable[str | type] = ()) -> bool:
    """Whether a step that has not started is of a kind that is known or marked to be repeatable."""
    if isinstance(step, (*_DO_ALL_AGAIN, *(one for one in marked if isinstance(one, type)))):
        return True
    # Tests all run again, but their command may first compile them. A renderable counts as set.
    if isinstance(step, shell.Test) and not (
        step.maxWarnCount is not None or step.warnOnWarnings or step.flunkOnWarnings
    ):
        return True
    is_shell = any(_behaves_as(step, kind) for kind in _SHELLS)
    return is_shell and not adapter.builds.has_observers(step)


def _behaves_as(step: Any, kind: type) -> bool:
    return isinstance(step, kind) and all(
        getattr(type(step), name) is method
        for name, method in inspect.getmembers(kind, inspect.isfunction)
        if not name.startswith("__")
    )
