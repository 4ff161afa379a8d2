"""scripts/demo-site: sets a site up, pulls the plug of its busiest machine, and tells the times."""

from __future__ import annotations

import functools
import signal
import tempfile
from pathlib import Path

from . import image
from .load import GAP_S, Load, start_records
from .rig import ROLES, running

say = functools.partial(print, flush=True)


def main():
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    say("Booting three machines, and a fourth for the old master and the workers.")
    try:
        with (
            tempfile.TemporaryDirectory(dir=image.DIRECTORY.parent) as disks,
            running(Path(disks)) as rig,
        ):
            show(rig)
    except KeyboardInterrupt:
        raise SystemExit(130) from None


def show(rig):
    say("Starting a stock master on SQLite.")
    rig.start_stock_master()
    say("Moving it to the three machines, with the commands of docs/buildbot/three-machines.md.")
    rig.move_to_three_machines()
    start_records(rig)
    victim = rig.primary()
    rig.arrange(victim, ROLES)
    show_roles(rig)

    def pull_the_plug():
        say(f"A hook comes every second, and a build runs. Pulling the plug of {victim}.\n")
        victim.power_off()

    with Load(rig) as load:
        for phase, after in sorted(load.measure(pull_the_plug).items(), key=lambda one: one[1]):
            say(f"  {f'{after:.1f}' if after else f'< {GAP_S}':>5} s  {phase} again")
        say(f"\nPlugging {victim} back in.")
        victim.power_on()
        rig.wait_until_whole()
    show_roles(rig)
    load.verify()
    say(f"Each of the {len(load.accepted)} accepted hooks was scheduled once. No commit is lost.")
    say(f"{len(load.failed)} hooks failed or timed out during the failover.")


def show_roles(rig):
    lines = [f"  {one}  {', '.join(rig.roles_of(one)) or 'stands by'}" for one in rig.machines]
    say("", *lines, "", sep="\n")


if __name__ == "__main__":
    main()
