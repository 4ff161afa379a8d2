"""The part of ``holdfast-buildbot`` that runs inside each master.

It runs the site's ``buildbot.tac`` under twistd, as ``buildbot start`` does, and adds the plugin.
"""

from __future__ import annotations

import os
import sys
import traceback

from holdfast.buildbot.supervised.connection import Connection
from holdfast.buildbot.supervised.files import describe
from holdfast.buildbot.supervisor import directory


def main() -> None:
    """Runs a master. The arguments are the descriptors of its two connections to the supervisor."""
    connection = Connection(*map(int, sys.argv[1:3]))
    sys.argv = ["twistd", "--no_save", "--nodaemon", "--pidfile=", f"--python={directory.TAC}"]
    os.environ.pop("NOTIFY_SOCKET", None)
    if os.environ.get("LISTEN_PID") == str(os.getppid()):
        os.environ["LISTEN_PID"] = str(os.getpid())
    try:
        from twisted.application.service import loadApplication

        # First, because it may choose a reactor, or the path from which Buildbot is imported.
        application = loadApplication(str(directory.TAC), "python")  # type: ignore[no-untyped-call]
        from holdfast.buildbot.supervised import master

        master.run(application, connection)
    except Exception as error:
        traceback.print_exc()
        connection.add_error(describe(error))
        sys.exit(1)
    finally:
        connection.flush()
