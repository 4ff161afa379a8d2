"""This machine's Holdfast node, and the cluster as its administrator sees it."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from . import host, render
from .directory import Site
from .errors import Failure, InTheWay
from .settings import NODE_PORT

DATA = Path("/var/lib/holdfast")
SETTINGS = Path("/etc/holdfast/holdfast.toml")


def has_data() -> bool:
    """Whether this machine's node has ever been in a cluster."""
    return (DATA / "IDENTITY").exists()


def configure(site: Site, join: list[str]) -> None:
    """Writes the node's settings."""
    host.write(SETTINGS, render.node(site, join), mode=0o644)


def ask(site: Site, *arguments: str | Path, timeout: str = "60s") -> str:
    """Runs a command of ``holdfast`` that must succeed."""
    return host.run(*_command(site, arguments, timeout))


def status(site: Site) -> dict[str, Any] | None:
    """The answer of ``holdfast status``, whose exit code only repeats the verdict."""
    done = host.attempt(*_command(site, ("status", "-o", "json"), None), timeout_s=60)
    answer = json.loads(done.stdout or "{}")
    return answer if "verdict" in answer else None


def found(site: Site) -> None:
    """Founds a cluster of this node alone. The others join it with their ``up``."""
    own = f"{site.name}:{NODE_PORT}"
    configure(site, [own])
    host.run("systemctl", "restart", "holdfast")
    host.run(
        "holdfast", "init", "--endpoints", own, "--credential", site.secrets / "admin.credential"
    )
    configure(site, site.settings.endpoints)


def restore(site: Site, backup: Path) -> None:
    """Founds a cluster of this node alone, from a backup."""
    configure(site, site.settings.endpoints)
    host.run("holdfast", "restore", backup, "--data-dir", DATA)
    host.run("systemctl", "restart", "holdfast")


def new_credential(site: Site, name: str, namespace: str) -> str:
    """Adds a credential, and returns its file."""
    add = ("clients", "add", name, "--namespace", namespace, "--file", "-")
    return for_all_nodes(site, ask(site, *add))


def for_all_nodes(site: Site, credential: str) -> str:
    """A credential's file names the members of its time, and must name those to come too."""
    fields = {**json.loads(credential), "endpoints": site.settings.endpoints}
    return json.dumps(fields, indent=2) + "\n"


def predecessors(site: Site) -> list[str]:
    """The dead members whose place this empty node would take. Refuses if one still answers."""
    done = host.attempt(*_command(site, ("members", "-o", "json"), "20s"))
    if done.returncode:
        raise Failure(
            f"this machine is new, and cannot reach the site's cluster:\n{done.stderr.strip()}",
            "start the other machines. If all of them are lost, run holdfast-site restore",
        )
    others = set(site.settings.endpoints) - {f"{site.name}:{NODE_PORT}"}
    members = [one for one in json.loads(done.stdout)["members"] if one["address"] not in others]
    for one in members:
        if one["answers"]:
            what = f"the node at {one['address']} still answers"
            raise InTheWay(what, "switch the old machine off, or list it in site.conf")
    return [one["node"] for one in members]


def join(site: Site, replaced: list[str]) -> None:
    """Makes room for this empty node, and starts it."""
    for member in replaced:
        ask(site, "members", "replace", member)
    ask(site, "members", "admit", f"{site.name}:{NODE_PORT}")
    configure(site, site.settings.endpoints)
    host.run("systemctl", "restart", "holdfast")


def _command(
    site: Site, arguments: tuple[str | Path, ...], timeout: str | None
) -> list[str | Path]:
    # Before the first up, /etc/hosts lacks the names, but the certificates do not depend on them.
    endpoints = ",".join(f"{one}:{NODE_PORT}" for one in site.settings.machines.values())
    access = ("--credential", site.secrets / "admin.credential", "--endpoints", endpoints)
    return ["holdfast", *arguments, *access, *(("--timeout", timeout) if timeout else ())]
