"""Gathers what ``check`` judges.

Only a machine itself can see its units, its proxy's processes and its backups. So each one answers
a connection to its port 8007 with a report. It reads nothing from the connection.
"""

from __future__ import annotations

import contextlib
import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import backup, database, host, node, proxy, services, up
from .directory import Site
from .errors import Failure
from .settings import REPORT_PORT
from .verdict import Facts, Queue, Report

# A request counts only if a worker could take it. The newest builds are found by their index.
_QUEUE = """
WITH present AS (
  SELECT workerid FROM connected_workers JOIN masters m ON m.id = masterid WHERE m.active != 0
), unfinished AS (
  SELECT builderid, submitted_at, brid IS NOT NULL AS is_claimed
  FROM buildrequests r LEFT JOIN buildrequest_claims ON brid = r.id WHERE complete = 0
), able AS (
  SELECT builderid FROM present JOIN workers w ON w.id = workerid AND w.paused = 0
  JOIN configured_workers USING (workerid) JOIN builder_masters b ON b.id = buildermasterid
)
SELECT json_build_object(
  'workers', (SELECT count(DISTINCT workerid) FROM present),
  'running', (SELECT count(*) FROM unfinished WHERE is_claimed),
  'waiting_since', (SELECT min(submitted_at) FROM unfinished
                    WHERE NOT is_claimed AND builderid IN (SELECT builderid FROM able)),
  'last_build_at', (SELECT max(coalesce(complete_at, started_at))
                    FROM (SELECT * FROM builds ORDER BY id DESC LIMIT 100) newest))
"""


def own_report(site: Site) -> Report:
    """What only this machine knows."""
    settings = site.settings
    own = services.of(site)
    units = [one.unit for one in own]
    disks = [one for one in (node.DATA, database.DATA) if one.exists()]
    is_behind = any(one.is_behind for one in own) or bool(services.unwanted(site))
    return Report(
        settings=host.digest_of(repr(settings)),
        is_unfinished=up.UNFINISHED.exists() or is_behind,
        units_down=[one for one in units if not (host.is_active(one) and host.is_enabled(one))],
        has_address=bool(settings.address and str(settings.address.ip) in host.interfaces()),
        reached_masters=proxy.reached_masters("requests"),
        open_masters=proxy.reached_masters("open"),
        stranded_workers=site.has_master and proxy.stranded_workers(settings),
        certificate_end=proxy.certificate_end(),
        backup_at=max(backup.taken(Path(settings.backups), site.name), default=None),
        disk_free=min(map(host.free_share, disks)),
    )


def gather(site: Site) -> Facts:
    """Asks all machines at once."""
    machines = site.settings.machines
    with ThreadPoolExecutor(2 * len(machines) + 2) as pool:
        cluster, queue = pool.submit(node.status, site), pool.submit(_queue, site)
        reports = pool.map(_report_of, machines.values())
        servers = pool.map(
            database.patroni_status, () if site.settings.database else machines.values()
        )
        return Facts(
            now=time.time(),
            reports=dict(zip(machines, reports)),
            cluster=cluster.result(),
            patroni=dict(zip(machines, servers)),
            queue=queue.result(),
        )


def _report_of(address: str) -> Report | None:
    with (
        contextlib.suppress(OSError, ValueError, KeyError),
        socket.create_connection((address, REPORT_PORT), 5) as wire,
    ):
        wire.settimeout(30)
        fields = json.loads(wire.makefile().read())
        # A newer release may report more.
        return Report(**{name: fields[name] for name in Report.__dataclass_fields__})
    return None


def _queue(site: Site) -> Queue | str:
    try:
        return Queue(**json.loads(database.query(site, _QUEUE)))
    except Failure as error:
        return " ".join(error.what.split("\n", 1)[-1].split())
