"""The command line."""

from __future__ import annotations

import argparse
import dataclasses
import json
import os
import signal
from pathlib import Path

from . import (
    backup,
    check,
    directory,
    facts,
    founding,
    host,
    node,
    proxy,
    render,
    restart,
    services,
    tls,
    up,
)
from .errors import Failure, Mistake

_EXITS = "exit codes: 0 done, or yes; 1 failed, or no; 2 wrong arguments or settings; 9 refused"


def main() -> int:
    """Runs a command, and returns its exit code."""
    arguments = parser().parse_args()
    os.umask(0o022)
    os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        if os.geteuid() != 0:
            raise Mistake("this command needs root", "run it with sudo")
        return _run(arguments, arguments.directory.absolute())
    except Failure as error:
        host.say(f"error: {error}")
        return error.code
    except OSError as error:
        host.say(f"error: {error}")
        return Failure.code
    except KeyboardInterrupt:
        host.say("Interrupted. The command can be repeated.")
        return 130


def _run(arguments: argparse.Namespace, path: Path) -> int:
    command = arguments.command
    # The commands of the units would fill the journal.
    is_silent = command in ("report", "finish", "upkeep") or getattr(arguments, "metrics", None)
    if not is_silent and (path / "site.conf").exists():
        for warning in directory.read_settings(path).warnings:
            host.warn(f"{path / 'site.conf'}: {warning}")
    if command == "check":
        wait_s = check.WAIT_S if arguments.wait else 0
        return check.check(directory.load(path), arguments.metrics, wait_s)
    if command == "report":
        print(json.dumps(dataclasses.asdict(facts.own_report(directory.load(path)))))
    elif command == "finish":
        restart.finish(path)
    elif command == "upkeep":
        proxy.free_stranded_workers(directory.load(path).settings)
    elif command == "files":
        _print_files(directory.load(path))
    elif command == "prometheus":
        print(render.scrape_jobs(directory.read_settings(path)), end="")
    elif command == "backup":
        with host.alone("backup"):
            backup.take(directory.load(path))
    else:
        with host.alone("set-up"):
            _set_up(arguments, path)
    return 0


def _set_up(arguments: argparse.Namespace, path: Path) -> None:
    if arguments.command == "secrets":
        directory.make_secrets(path)
    elif arguments.command == "found":
        options = ["--ignore-fk-error-rows"] if arguments.ignore_fk_error_rows else []
        founding.found(path, arguments.history and arguments.history.absolute(), options)
    elif arguments.command == "restore":
        founding.restore(path, arguments.backup.absolute(), copies_database=not arguments.no_copy)
    else:
        flags = up.Options(arguments.replace, arguments.cut_builds, arguments.dry_run)
        up.up(directory.load(path), flags)


def _print_files(site: directory.Site) -> None:
    own = [services.File(node.SETTINGS, render.node(site, site.settings.endpoints))]
    if not site.settings.database:
        own.append(services.File(tls.SERVICE_FILE, tls.REQUIRING))
    for file in (*own, *(file for one in services.of(site) for file in one.files)):
        print(f"==> {file.path} <==\n{file.text}")


def parser() -> argparse.ArgumentParser:
    """Returns the parser of all commands."""
    whole = argparse.ArgumentParser(
        prog="holdfast-site",
        description="Runs a Buildbot site on three machines, any of which may fail.",
        epilog=_EXITS,
    )
    commands = whole.add_subparsers(dest="command", required=True, metavar="COMMAND")

    def command(name: str, about: str) -> argparse.ArgumentParser:
        one = commands.add_parser(name, help=about, description=about, epilog=_EXITS)
        about = "the site's directory, with site.conf (default: %(default)s)"
        one.add_argument("--directory", type=Path, default=Path("/root/site"), help=about)
        return one

    def flag(to: argparse._ActionsContainer, name: str, about: str) -> None:
        to.add_argument(name, action="store_true", help=about)

    command("secrets", "make the site's secrets, once")

    one = command("found", "create the cluster and the database on this machine, once")
    source = one.add_mutually_exclusive_group(required=True)
    about = "the old master's state.sqlite, or a dump of pg_dump --format=custom"
    source.add_argument("history", nargs="?", type=Path, help=about)
    flag(source, "--no-copy", "for a new site, or a database that has the history already")
    flag(one, "--ignore-fk-error-rows", "leave out SQLite's rows whose parent is missing")

    one = command("up", "bring this machine to the settings")
    flag(one, "--replace", "take the place of a machine that is lost for good")
    flag(one, "--cut-builds", "also take the steps after which running builds start again")
    flag(one, "--dry-run", "only print the steps, and how the files would change")

    one = command("check", "answer whether this machine may fail now")
    flag(one, "--wait", f"wait up to {check.WAIT_S // 60} minutes for a yes")
    one.add_argument("--metrics", type=Path, metavar="FILE", help="write a file for node_exporter")

    command("backup", "write a dated and verified copy of the whole site")

    one = command("restore", "bring a lost site back on this new machine")
    one.add_argument("backup", type=Path, help="one dated directory")
    flag(one, "--no-copy", "keep the content of the database that site.conf names")

    command("files", "print this machine's files, without secrets, to deploy them in another way")
    command("prometheus", "print the jobs for Prometheus")
    command("report", "print what this machine tells the check of the others")
    command("finish", "go on with a deploy that up has left pending; systemd runs this")
    command("upkeep", "free the workers of an old proxy process; systemd runs this")
    return whole
