"""Makes GC3Pie's tools and scripts report store errors with cause and help, and exit with 1.

By itself, GC3Pie 2.6.8 reports ``RuntimeError: No active exception to reraise``, because pyCLI
reraises errors in a way that works only in Python 2. It reports nothing if stderr is not a
terminal, and a script that ends with ``Script().run()`` exits with 0.
"""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterable, Iterator
from typing import Any

from holdfast.gc3.errors import ForeignId
from holdfast.gc3.store import NOT_TO_BE_IGNORED
from holdfast.persistence.errors import (
    BadUri,
    DamagedObject,
    LoadError,
    StoreError,
    StoreUnavailable,
    UnloadableObject,
    UntrustedObject,
    UnusableKey,
)
from holdfast.persistence.trust import ALLOW, KEY_FILE

FATAL = 1
"""The exit status of GC3Pie's scripts after a fatal error."""

_HELP: dict[type, str] = {
    StoreError: "nothing has changed; fix the cause and try again",
    StoreUnavailable: "to see which nodes answer, run: holdfast status {options}; "
    "then try again, and the session continues",
    UnloadableObject: "if a module is missing, add the directory of its script: "
    "export PYTHONPATH=DIRECTORY",
    UntrustedObject: f"use the same {KEY_FILE} and {ALLOW} for all programs with this store",
    UnusableKey: f"set {KEY_FILE} to the file with the key of this store",
    BadUri: "use the form holdfast://HOST:PORT/NAMESPACE?peers=HOST:PORT,HOST:PORT "
    "or holdfast+tls:///NAMESPACE?credential=PATH; "
    "the URL of a session is in its file store.url",
    ForeignId: "restore the old URL in the session's file store.url, "
    "then move the session: holdfast-gc3 move SESSION URL",
    LoadError: "to list the existing objects, run: holdfast object list --namespace NAMESPACE",
    DamagedObject: "run: holdfast help bad-data",
}


def explain(error: StoreError) -> str:
    """Formats an error as commands print it: what failed, the cause, and help."""
    what, _, cause = str(error).partition(": ")
    help_ = next(_HELP[kind] for kind in type(error).__mro__ if kind in _HELP)
    scheme, _, place = getattr(error, "store", "").partition("://")
    hosts = place.partition("/")[0]
    options = f"--endpoints {shlex.quote(hosts)}" if hosts else ""
    if scheme == "holdfast+tls":
        options += " --credential FILE"
    parts = {"error": what, "  cause": cause, "   help": help_.format(options=options)}
    return "".join(f"{name}: {_one_line(part)}\n" for name, part in parts.items() if part)


def _one_line(text: str) -> str:
    """Escapes the characters that a terminal would act on. Names may come from other clients."""
    return "".join(c if c.isprintable() else repr(c)[1:-1] for c in " ".join(text.split()))


def install() -> None:
    """Changes how scripts in this process report errors. Does nothing without pyCLI."""
    try:
        from cli.app import Abort, Application
    except (ImportError, SyntaxError):  # pyCLI is Python 2 code until it is translated
        return
    run, post_run = Application.run, Application.post_run

    def run_and_explain(self: Any) -> Any:
        try:
            return run(self)
        except StoreError as error:
            sys.stderr.write(explain(error))
            if self.exit_after_main:
                raise SystemExit(FATAL) from error
            return FATAL

    def reraise(self: Any, returned: Any) -> Any:
        if isinstance(returned, self.reraise) and not isinstance(returned, Abort):
            raise returned
        return post_run(self, returned)

    Application.run, Application.post_run = run_and_explain, reraise


def install_in_tools() -> None:
    """Makes GC3Pie's own tools fail where they would ignore a task that still exists."""
    from gc3utils.commands import GC3UtilsScript

    get_tasks = GC3UtilsScript._get_tasks

    def get_all(self: Any, ids: Iterable[Any], ignore_failures: bool = True) -> Iterator[Any]:
        for id_ in ids:
            try:
                yield from get_tasks(self, [id_], ignore_failures=False)
            except NOT_TO_BE_IGNORED:
                raise
            except Exception:  # GC3Pie reports it
                yield from get_tasks(self, [id_], ignore_failures)

    GC3UtilsScript._get_tasks = get_all
