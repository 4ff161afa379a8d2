"""The command ``holdfast-buildbot``. It becomes the supervisor, or asks the running one."""

from __future__ import annotations

import argparse
import importlib.util
import json
import os
import socket
import sys
import time
from typing import TYPE_CHECKING, Any, TextIO

from holdfast import __version__
from holdfast.buildbot.supervisor import directory, status
from holdfast.buildbot.supervisor.server import Server
from holdfast.buildbot.supervisor.wire import Channel, Failure

if TYPE_CHECKING:
    from collections.abc import Iterable

STATUS_S = 10.0
"""How long ``status`` waits for the supervisor, in seconds."""
EXIT_CODES = {
    "usage": 2,
    "not-running": 3,
    "old-schema": 8,
    "already-running": 9,
    "port-in-use": 9,
    "stopping": 9,
}
"""By the code of a failure. All others exit with 1."""
_EPILOG = """exit codes:
  0  done; for status: running with a standby    4  status: no master is active
  1  the configuration does not load             6  status: running without a standby
  2  wrong usage                                 8  the database needs buildbot upgrade-master
  3  not running                                 9  already running, stopping, or a port is in use
"""


def main() -> int:
    """Runs the command, and returns its exit code."""
    arguments = _parser().parse_args()
    # The node is found beside this program, also from the master's directory.
    sys.argv[0] = os.path.abspath(sys.argv[0])
    try:
        directory.enter(arguments.directory)
        code: int = arguments.run(arguments)
    except OSError as error:
        return _report(_unusable(error))
    except Failure as failure:
        return _report(failure)
    except KeyboardInterrupt:
        _print(["Interrupted. The supervisor goes on; see holdfast-buildbot status."], sys.stderr)
        return 130
    return code


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "holdfast-buildbot",
        description="Runs a Buildbot master with a standby, in its own directory and on its ports.",
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--version", action="version", version=f"%(prog)s {__version__}")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")

    def add(name: str, run: Any, about: str, **flags: str) -> argparse.ArgumentParser:
        one = commands.add_parser(name, help=about, description=about)
        one.set_defaults(run=run, nodaemon=False)
        one.add_argument("directory", nargs="?", default=".", help="the master's; default: .")
        one.add_argument("-q", "--quiet", action="store_true", help="print only errors")
        for flag, meaning in flags.items():
            one.add_argument(f"--{flag.replace('_', '-')}", action="store_true", help=meaning)
        return one

    add(
        "start",
        _start,
        "start a master and its standby, in place of buildbot start",
        nodaemon="stay in the foreground, for systemd or a container",
    )
    add(
        "restart",
        _restart,
        "load new code and configuration, and let running builds finish; starts a stopped site",
        wait="return only when the old master has finished its builds",
        clean="accepted as in buildbot restart; every restart is clean",
    )
    add("reconfig", _reconfigure, "reconfigure the active master, and then its standby")
    add(
        "stop",
        _stop,
        "stop the site; its running builds start again after the next start",
        clean="let the running builds finish first",
        no_wait="return at once",
    )
    showing = add("status", _status, "show the masters, the node, and what is wrong")
    showing.add_argument("-o", "--output", choices=("text", "json", "jsonl"), default="text")
    return parser


def _start(arguments: argparse.Namespace) -> int:
    began = time.monotonic()
    if importlib.util.find_spec("buildbot") is None:
        advice = "install holdfast-cluster in the Python environment of the master"
        raise Failure("usage", f"Buildbot is not installed for {sys.executable}", advice=advice)
    if not arguments.nodaemon:
        # As twistd does for a daemon. The umask of buildbot.tac applies after it.
        os.umask(0o077)
    lock, door = directory.occupy()
    if arguments.nodaemon:
        directory.ERROR_LOG.unlink(missing_ok=True)
        Server(lock, door).run()
        return 0
    # Connected first, so that even a supervisor that ends at once has a caller to tell.
    end = directory.connect()
    assert end is not None, "this process listens"
    with directory.ERROR_LOG.open("wb") as errors:
        if (child := os.fork()) == 0:
            end.close()
            _be_daemon(lock, door, errors.fileno())
    os.waitpid(child, 0)
    os.close(lock)
    door.close()
    found = _ask(end, arguments, command="start")
    if not arguments.quiet:
        first, *rest = status.text(found)
        _print([f"Started in {time.monotonic() - began:.1f} s. {first}", *rest], sys.stdout)
    return 0


def _be_daemon(lock: int, door: socket.socket, errors: int) -> None:
    """Does not return."""
    code = 1
    try:
        os.setsid()
        if os.fork() == 0:
            nothing = os.open(os.devnull, os.O_RDWR)
            for source, target in ((nothing, 0), (nothing, 1), (errors, 2)):
                os.dup2(source, target)
            Server(lock, door).run()
        code = 0
    except Failure:
        # The caller and the log have it.
        pass
    except BaseException as error:
        directory.note(f"the supervisor has failed: {error!r}")
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        os._exit(code)


def _restart(arguments: argparse.Namespace) -> int:
    end = directory.connect()
    if end is None:
        return _start(arguments)
    return _say(_ask(end, arguments, command="restart", waits=arguments.wait), arguments)


def _reconfigure(arguments: argparse.Namespace) -> int:
    end = directory.connect()
    if end is None:
        directory.refuse_stock_master()
        raise Failure("not-running", "the site is not running", advice="holdfast-buildbot start")
    return _say(_ask(end, arguments, command="reconfig"), arguments)


def _stop(arguments: argparse.Namespace) -> int:
    end = directory.connect()
    if end is None:
        directory.refuse_stock_master()
        return _say({"lines": ["Not running."]}, arguments)
    request = {"command": "stop", "is_clean": arguments.clean, "waits": not arguments.no_wait}
    return _say(_ask(end, arguments, **request), arguments)


def _status(arguments: argparse.Namespace) -> int:
    end = directory.connect()
    if end is not None:
        end.settimeout(STATUS_S)
    found = status.of_stopped() if end is None else _ask(end, arguments, command="status")
    if arguments.output != "text":
        print(json.dumps(found, indent=2 if arguments.output == "json" else None))
    elif not arguments.quiet:
        _print(status.text(found), sys.stdout)
    return status.VERDICTS[found["verdict"]][0]


def _ask(end: socket.socket, arguments: argparse.Namespace, **request: Any) -> dict[str, Any]:
    channel = Channel(end)
    try:
        channel.send(request)
        while True:
            for message in channel.receive():
                if "failure" in message:
                    raise Failure(*message["failure"])
                if "result" in message:
                    return dict(message["result"])
                if not arguments.quiet:
                    _print([f"waiting: {message['waiting']}"], sys.stderr)
    except socket.timeout:
        what = f"the supervisor has not answered for {STATUS_S:g} s"
        raise Failure("not-running", what, advice="kill it, and start the site again") from None
    except (EOFError, ConnectionError):
        cause = directory.last_line(directory.ERROR_LOG)
        advice = f"see {directory.LOG}, and run holdfast-buildbot start"
        raise Failure("not-running", "the supervisor has ended", cause, advice) from None
    finally:
        end.close()


def _say(result: dict[str, Any], arguments: argparse.Namespace) -> int:
    if not arguments.quiet:
        _print(result["lines"], sys.stdout)
    return 0


def _unusable(error: OSError) -> Failure:
    advice = "run this as the user of the master, and check the free space of its disk"
    return Failure("system", "the master's directory cannot be used", str(error), advice)


def _report(failure: Failure) -> int:
    lines = [f"error[{failure.code}]: {failure.what}"]
    for label, text in (("  cause:", failure.cause), ("   help:", failure.advice)):
        for nth, line in enumerate(text.splitlines()):
            lines.append(f"{' ' * len(label) if nth else label} {line}")
    _print(lines, sys.stderr)
    return EXIT_CODES.get(failure.code, 1)


def _print(lines: Iterable[str], stream: TextIO) -> None:
    """Names of builders and texts of errors must not steer a terminal."""
    for line in lines:
        shown = "".join(one if one.isprintable() else ascii(one)[1:-1] for one in line)
        print(shown.encode(stream.encoding, "replace").decode(stream.encoding), file=stream)
