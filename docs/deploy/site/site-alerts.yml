# Alert rules for a Buildbot site, with the jobs of prometheus.yml. ../alerts.yml has the nodes' rules.
groups:
  - name: holdfast-site
    rules:
      - alert: HoldfastSiteNoPrimary
        expr: max by (job) (patroni_primary{job=~"site-patroni.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The database has no primary, so nothing is built.
          help: Run holdfast-site check.

      - alert: HoldfastSiteReplicaFailed
        expr: |
          (patroni_primary{job=~"site-patroni.*"} == 0 unless patroni_postgres_streaming == 1)
          or up{job=~"site-patroni.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The replica at {{ $labels.instance }} does not follow the primary.
          help: Run holdfast-site check, and read journalctl -u patroni there.

      - alert: HoldfastSiteMasterDown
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
        expr: max by (job) (holdfast_site_problems{check="address"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: keepalived is down on a machine, or not exactly one machine has the address.
          help: Run holdfast-site check.

      - alert: HoldfastSiteNoWorkers
        expr: max by (job) (holdfast_site_problems{check="workers"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Fewer workers are connected than workers_min.
          help: Read the log of a worker.

      - alert: HoldfastSiteNoBuilds
        expr: max by (job) (holdfast_site_problems{check="builds"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Requests wait for connected workers, but the master starts no build.
          help: Run holdfast status, and read the active master's twistd.log.

      - alert: HoldfastSiteBackupOld
        expr: max by (job) (holdfast_site_problems{check="backup"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The site has had no backup for more than a day.
          help: Run holdfast-site backup, and read journalctl -u holdfast-site-backup.

      - alert: HoldfastSiteAtRisk
        expr: max by (job, check) (holdfast_site_problems{check!~"address|workers|builds|backup"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The site fails its check "{{ $labels.check }}".
          help: Run holdfast-site check.

      - alert: HoldfastSiteNotChecked
        expr: |
          up{job=~"site-machine.*"}
          unless on (job, instance) time() - holdfast_site_check_timestamp_seconds < 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no recent result of holdfast-site check."
          help: Start the machine and its node_exporter, and read journalctl -u holdfast-site-check.
