"""Kills a Buildbot master and deletes its directory; its standby, on another database, goes on.

``scripts/demo-buildbot --separate`` runs it, as it does :mod:`demo_buildbot`.
"""

from __future__ import annotations

import json
import shutil
import sys
import time

from demo_buildbot import RETRY, SUCCESS, TOOLS, Site, main, say

PLUGIN = """
from holdfast.buildbot import Holdfast
c['services'] = [Holdfast({endpoints!r}, standby=True, master_name={name!r})]
c['collapseRequests'] = False
"""


def show(site: Site) -> None:
    """Runs the demo."""
    processes, ports = site.processes, site.ports
    say("Three nodes, two masters with one SQLite file each, and one worker.")
    endpoints = start_cluster(site)
    # Only the active master listens for workers, so one machine needs no proxy.
    for name, www, role in (("a", ports["www"], "active"), ("b", ports["spare"], "standby")):
        site.create_master(name, PLUGIN.format(endpoints=endpoints, name=name), www=www)
        processes.start(name, [TOOLS / "buildbot", "start", "--nodaemon", name])
        wait_role(site, role)
    site.start_worker()
    site.begin_build("c0ffee")
    site.hook("decade")
    say("Web hooks have reported two commits. Master a builds the first, and the second waits.\n")
    say(f"$ holdfast status\n{processes.run(['holdfast', 'status'], codes=(0, 6))}")

    def tell(text: str) -> None:
        say(f"{time.monotonic() - killed:5.1f} s  {text}")

    killed = time.monotonic()
    processes.kill("a")
    shutil.rmtree(site.path / "a")
    ports["www"] = ports["spare"]
    tell("Master a is killed with SIGKILL, and its directory is deleted.")
    processes.wait_log("b", "this master is the active one")
    tell("Master b has read the unfinished work from the cluster, and is active.")
    site.wait_results(RETRY, None)
    tell("The worker is back, and the first commit is built again.")
    site.hold.unlink()
    site.wait_results(RETRY, SUCCESS, SUCCESS)
    tell("Both commits are built.\n")


def start_cluster(site: Site) -> str:
    """Starts a local cluster in the demo's directory, whatever cluster the user has named."""
    processes = site.processes
    processes.env = {key: one for key, one in processes.env.items() if "HOLDFAST_" not in key}
    processes.env.update(XDG_STATE_HOME=f"{site.path}/state", XDG_DATA_HOME=f"{site.path}/data")
    processes.run_at_end(["holdfast", "down"])
    started = json.loads(processes.run(["holdfast", "up", "--base-port", "0", "-o", "json"]))
    return ",".join(one["endpoint"] for one in started["nodes"])


def wait_role(site: Site, role: str) -> None:
    """Waits until a master has a role."""
    listing = ["holdfast", "master", "list", "-o", "json"]

    def roles() -> list[str]:
        return [one.get("role") for one in json.loads(site.processes.run(listing))["masters"]]

    site.processes.wait(f"a master that is {role}", lambda: role in roles())


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], show, "docs/buildbot/standby.md"))
