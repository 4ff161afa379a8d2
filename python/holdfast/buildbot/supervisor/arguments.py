"""The command line of ``holdfast-buildbot``. It accepts all arguments of ``buildbot``."""

from __future__ import annotations

import argparse
import importlib.util

from holdfast import __version__

_EPILOG = """Buildbot's other commands, such as checkconfig and upgrade-master, are passed on to it.

exit codes:
  0  done; for status: running with a standby    4  status: no master is active
  1  the configuration or a service has failed   6  status: running without a standby
  2  wrong usage                                 8  the database needs buildbot upgrade-master
  3  not running                                 9  already running, stopping, or a port is in use
"""
_COMMANDS = {
    "start": "start a master and its standby, in place of buildbot start",
    "restart": "load new code and configuration, and let running builds finish; "
    "starts a stopped site",
    "reconfig": "reconfigure the active master, and then its standby",
    "stop": "stop the site; its running builds start again after the next start",
    "status": "show the masters, the node, and what is wrong",
}
_FLAGS = [
    ("start", "--nodaemon", "stay in the foreground, for systemd or a container"),
    ("restart", "--wait", "return only when the old master has finished its builds"),
    ("restart", "--now", "if the new master starts, end the old ones, and retry their builds"),
    ("restart", "--replace-env", "give the masters this command's variables in place of theirs"),
    ("restart", "--no-start", "if the site is not running, wait for it instead of starting it"),
    ("restart", "-c --clean", "accepted as in buildbot restart; a restart is clean anyway"),
    ("restart", "--nodaemon", "the same as start --nodaemon"),
    ("stop", "-c --clean", "let the running builds finish first"),
    ("stop", "--no-wait", "return at once"),
    (
        "status",
        "--strict",
        "exit with 1 for an unfinished or failed deploy, or a failed or stalled service",
    ),
]
_TIME_OUTS = {
    "start": "--start_timeout",
    "restart": "--start_timeout",
    "reconfig": "--progress_timeout",
}


def has_buildbot() -> bool:
    """Whether this Python can run a master. A folder of that name is not enough."""
    spec = importlib.util.find_spec("buildbot")
    return spec is not None and spec.origin is not None


def pass_on(words: list[str]) -> None:
    """Runs a command that only Buildbot has, and exits. Returns for any other command."""
    name = next((one for one in words if one != "--verbose"), "-")
    if name in _COMMANDS or name.startswith("-") or not has_buildbot():
        return
    from buildbot.scripts import runner

    if any(name == one[0] for one in runner.Options.subCommands):
        runner.run()


def parser() -> argparse.ArgumentParser:
    """Returns the parser of the commands of ``holdfast-buildbot`` itself."""
    whole = argparse.ArgumentParser(
        "holdfast-buildbot",
        description="Runs a Buildbot master with a standby, in its own directory and on its ports.",
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    whole.add_argument("--version", action="version", version=f"%(prog)s {__version__}")
    whole.add_argument("--verbose", action="store_true", help=argparse.SUPPRESS)
    commands = whole.add_subparsers(dest="command", required=True, metavar="COMMAND")
    parsers = {}
    for name, about in _COMMANDS.items():
        one = parsers[name] = commands.add_parser(name, help=about, description=about)
        meaning = "the master's directory. Default: the current one"
        one.add_argument("directory", nargs="?", default=".", help=meaning)
        one.add_argument("-q", "--quiet", action="store_true", help="print only errors")
    for name, flags, meaning in _FLAGS:
        parsers[name].add_argument(*flags.split(), action="store_true", help=meaning)
    for name, flag in _TIME_OUTS.items():
        meaning = "fail if the master shows no progress for this long; it goes on. Default: wait"
        parsers[name].add_argument(
            flag, dest="patience_s", type=float, metavar="SECONDS", help=meaning
        )
    formats = ("text", "json", "jsonl")
    meaning = "the format of the answer. Default: text"
    parsers["status"].add_argument("-o", "--output", choices=formats, default="text", help=meaning)
    return whole
