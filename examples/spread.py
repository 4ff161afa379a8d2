#!/usr/bin/env python3
"""Spreads the change sources evenly over the machines, or moves them off the given machines.

It needs masters named SOURCE@MACHINE, such as app@ci-1, and leaves all other masters alone.
It runs the command holdfast, which reads HOLDFAST_ENDPOINTS, HOLDFAST_CREDENTIAL and
HOLDFAST_NAMESPACE. It exits with 1 if it finds no such master, or cannot empty a machine.
If a holdfast command fails, it stops with that command's exit code.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass


@dataclass(frozen=True)
class Source:
    """A change source, with its owner and the masters that wait for it."""

    name: str
    owner: str
    standbys: tuple[str, ...]


def main() -> None:
    """Plans the moves, and makes them one at a time."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("machines", nargs="*", metavar="MACHINE", help="a machine to empty")
    parser.add_argument("--wait", default="2m", help="time for each daemon to stop (default: 2m)")
    arguments = parser.parse_args()
    to_empty = set(arguments.machines)

    sources = read_sources()
    if not sources:
        sys.exit(
            "spread: no change source has an owner named SOURCE@MACHINE; "
            "name the masters like this: holdfast changesource claim app --as app@ci-1"
        )
    known = {machine(master) for one in sources for master in (one.owner, *one.standbys)}
    if unknown := to_empty - known:
        sys.exit(
            f"spread: no master runs on {', '.join(sorted(unknown))}; "
            f"the machines are {', '.join(sorted(known))}"
        )

    owners = plan(sources, to_empty)
    for source, owner in owners.items():
        if owner != source.owner:
            holdfast("changesource", "move", "--wait", arguments.wait, "--", source.name, owner)
            print(f"moved {source.name} from {source.owner} to {owner}", flush=True)
    if stuck := [source.name for source, owner in owners.items() if machine(owner) in to_empty]:
        sys.exit(f"spread: cannot move {', '.join(stuck)}; start a standby on another machine")


def read_sources() -> list[Source]:
    """Lists the sources whose owner is named SOURCE@MACHINE, and only one source of each group."""
    listed = json.loads(holdfast("changesource", "list", "-o", "json"))
    sources = []
    groups = set()
    for row in listed["changesources"]:
        if not row["owner"] or "@" not in row["owner"]["master"] or row["group"] in groups:
            continue
        if row["group"]:
            groups.add(row["group"])  # Its other sources move with this one.
        standbys = tuple(master for master in row["waiters"] or () if "@" in master)
        sources.append(Source(row["changesource"], row["owner"]["master"], standbys))
    return sources


def plan(sources: list[Source], to_empty: set[str]) -> dict[Source, str]:
    """Chooses an owner for each source, so that no single move would even the machines out more."""
    owners = {source: source.owner for source in sources}
    load = Counter(machine(owner) for owner in owners.values())
    is_settled = False
    while not is_settled:
        is_settled = True
        for source in sources:
            allowed = [it for it in (source.owner, *source.standbys) if machine(it) not in to_empty]
            if not allowed:
                continue
            target = min(allowed, key=lambda master: load[machine(master)])
            here, there = machine(owners[source]), machine(target)
            if here in to_empty or load[here] > load[there] + 1:
                owners[source] = target
                load[here] -= 1
                load[there] += 1
                is_settled = False
    return owners


def machine(master: str) -> str:
    """The machine in a master's name."""
    return master.rpartition("@")[2]


def holdfast(*arguments: str) -> str:
    """Returns the output of a holdfast command. If it fails, exits with its exit code."""
    try:
        done = subprocess.run(["holdfast", *arguments], stdout=subprocess.PIPE, encoding="utf-8")
    except FileNotFoundError:
        sys.exit("spread: the command holdfast is not in PATH")
    if done.returncode != 0:
        sys.exit(done.returncode)
    return done.stdout


if __name__ == "__main__":
    main()
