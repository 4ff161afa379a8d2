"""The command ``holdfast-gc3``, which runs GC3Pie's tools and scripts with Holdfast's stores.

Importing this package registers the stores.
"""

from __future__ import annotations

import os
import re
import runpy
import sys

from gc3utils.frontend import main as run_tool

from holdfast.gc3.failures import FATAL, explain, install_in_tools
from holdfast.gc3.index import protect_from_tools
from holdfast.gc3.moving import move
from holdfast.persistence.errors import StoreError
from holdfast.persistence.uri import refuse_near_uri

_MARKED_URL = re.compile(r"(?:-\w|--[\w-]+=)?(\ufeff\s*holdfast.*)", re.IGNORECASE | re.DOTALL)
"""An argument with a URL behind a byte order mark, which GC3Pie would take for a directory."""

_USAGE = """\
usage: holdfast-gc3 TOOL|SCRIPT [ARGUMENTS]
       holdfast-gc3 move SESSION|STORE URL

Runs a tool or a script of GC3Pie with support for URLs that begin with holdfast:

  holdfast-gc3 gstat -s SESSION
  holdfast-gc3 ./jobs.py -s SESSION -u holdfast://127.0.0.1:7480/jobs

TOOL is one of GC3Pie's: gstat, gget, gkill, gclean, ginfo, gselect, gsession and others.
SCRIPT is the path of a file.

move moves an existing session to a cluster, or copies a whole store: a directory, or a URL such as
sqlite:////home/me/jobs.db. It deletes nothing, and can be repeated.

  holdfast-gc3 move SESSION holdfast://127.0.0.1:7480/jobs
"""


def main() -> int:
    """Runs the tool or script on the command line; returns its exit status."""
    arguments = sys.argv[1:]
    if not arguments or arguments[0] in ("-h", "--help"):
        (sys.stdout if arguments else sys.stderr).write(_USAGE)
        return 0 if arguments else 2
    sys.argv = arguments
    try:
        for marked in filter(None, map(_MARKED_URL.fullmatch, arguments)):
            refuse_near_uri(marked[1])
    except StoreError as error:
        sys.stderr.write(explain(error))
        return FATAL
    if os.path.isfile(arguments[0]):
        # The interpreter does the same for a script.
        sys.path[0] = os.path.dirname(os.path.abspath(arguments[0]))
        runpy.run_path(arguments[0], run_name="__main__")
        return 0
    if arguments[0] == "move":
        return _move(arguments[1:])
    install_in_tools()
    protect_from_tools()
    status: int | None = run_tool()
    return status or 0


def _move(arguments: list[str]) -> int:
    if len(arguments) != 2 or arguments[0].startswith("-"):
        sys.stderr.write(_USAGE)
        return 2
    try:
        print(move(*arguments))
    except StoreError as error:
        sys.stderr.write(explain(error))
        return FATAL
    return 0
