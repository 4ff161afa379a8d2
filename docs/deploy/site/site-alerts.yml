# Alert rules for a Buildbot site, with the jobs of prometheus.yml. ../alerts.yml has the nodes' rules.
groups:
  - name: holdfast-site
    rules:
      - alert: HoldfastSiteNoPrimary
        # Fires when the database has no primary.
        expr: max by (job) (patroni_primary{job=~"site-patroni.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The database has no primary, so nothing is built.
          help: Run holdfast-site check.

      - alert: HoldfastSiteReplicaFailed
        # Fires when a replica does not follow the primary, or its Patroni does not answer Prometheus.
        expr: |
          (patroni_primary{job=~"site-patroni.*"} == 0 unless patroni_postgres_streaming == 1)
          or up{job=~"site-patroni.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The replica at {{ $labels.instance }} does not follow the primary.
          help: Run holdfast-site check, and read journalctl -u patroni there.

      - alert: HoldfastSiteMasterDown
        # Fires when a master does not answer a proxy.
        expr: |
          max by (job, server) (
            haproxy_server_status{job=~"site-proxy.*", proxy="requests", state="DOWN"}
          ) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The master on {{ $labels.server }} does not answer a proxy.
          help: Read its twistd.log, and run holdfast-site up there.

      - alert: HoldfastSiteAddressAtRisk
        # Fires when keepalived is down on a machine, or not exactly one machine has the floating address.
        expr: max by (job) (holdfast_site_problems{check="address"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: keepalived is down on a machine, or not exactly one machine has the address.
          help: Run holdfast-site check.

      - alert: HoldfastSiteNoWorkers
        # Fires when fewer workers are connected than `workers_min`.
        expr: max by (job) (holdfast_site_problems{check="workers"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Fewer workers are connected than workers_min.
          help: Read the log of a worker.

      - alert: HoldfastSiteNoBuilds
        # Fires when requests wait for a connected worker, and no build has run for `idle_minutes_max`.
        expr: max by (job) (holdfast_site_problems{check="builds"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Requests wait for connected workers, but the master starts no build.
          help: Run holdfast status, and read the active master's twistd.log.

      - alert: HoldfastSiteBackupOld
        # Fires when the newest backup is older than 26 hours.
        expr: max by (job) (holdfast_site_problems{check="backup"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The site has had no backup for more than a day.
          help: Run holdfast-site backup, and read journalctl -u holdfast-site-backup.

      - alert: HoldfastSiteAtRisk
        # Fires when `holdfast-site check` finds any other problem, such as a disk with less than 10% free, or a certificate in its last week.
        expr: max by (job, check) (holdfast_site_problems{check!~"address|workers|builds|backup"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The site fails its check "{{ $labels.check }}".
          help: Run holdfast-site check.

      - alert: HoldfastSiteNotChecked
        # Fires when a machine has no result of `holdfast-site check` from the last five minutes.
        expr: |
          up{job=~"site-machine.*"}
          unless on (job, instance) time() - holdfast_site_check_timestamp_seconds < 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no recent result of holdfast-site check."
          help: Start the machine and its node_exporter, and read journalctl -u holdfast-site-check.
