"""Gathers what ``check`` judges."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from . import (
    backup,
    database,
    deploy,
    host,
    inner_tls,
    master,
    node,
    patroni,
    proxy,
    reports,
    services,
    tls,
    up,
)
from .directory import Site
from .errors import Failure
from .reports import Report
from .verdict import Facts, Queue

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
    last, has_new_program = deploy.load(), up.has_new_program()
    compared = [one for one in own if not (one.unit == master.UNIT and last.waits)]
    # A new package alone fails no check, or machines could not be upgraded in turn.
    is_behind = not has_new_program and any(one.is_behind for one in compared)
    unwanted = [] if has_new_program else services.unwanted(site)
    return Report(
        settings=host.digest_of(repr(settings)),
        is_unfinished=up.UNFINISHED.exists() or is_behind or bool(unwanted),
        units_down=[one for one in units if not (host.is_active(one) and host.is_enabled(one))],
        has_address=bool(settings.address and str(settings.address.ip) in host.interfaces()),
        reached_masters=proxy.reached_masters("requests"),
        open_masters=proxy.reached_masters("open"),
        stranded_workers=site.has_master and proxy.stranded_workers(settings),
        certificate_end=proxy.certificate_end(),
        backup_at=max(backup.taken(Path(settings.backups), site.name), default=None),
        disk_free=min(map(host.free_share, disks)),
        has_new_program=has_new_program,
        master_name=master.name(),
        deployed=last.marks,
        runs_old_files=last.is_newer_than(host.run_of(master.UNIT)),
        deploy_waits=last.waits,
        deploy_help=last.help,
        requires_tls=tls.is_required(),
        inner_certificate=inner_tls.digest(site),
        has_plain_proxy=proxy.is_plain(site),
    )


def gather(site: Site) -> Facts:
    """Asks all machines at once."""
    machines = site.settings.machines
    with ThreadPoolExecutor(2 * len(machines) + 2) as pool:
        cluster, queue = pool.submit(node.status, site), pool.submit(_queue, site)
        answers = pool.map(reports.of, machines.values())
        servers = pool.map(patroni.live_status, () if site.settings.database else machines.values())
        stored = None if site.settings.database else patroni.configuration(site)
        return Facts(
            now=time.time(),
            reports=dict(zip(machines, answers)),
            cluster=cluster.result(),
            patroni=dict(zip(machines, servers)),
            queue=queue.result(),
            limits_lag=patroni.limits_lag(stored or {}),
        )


def _queue(site: Site) -> Queue | str:
    try:
        return Queue(**json.loads(database.query(site, _QUEUE)))
    except Failure as error:
        return " ".join(error.what.split("\n", 1)[-1].split())
