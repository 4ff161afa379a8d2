# Alert rules for Prometheus; docs/reference/metrics.md explains them.
# Scrape all nodes of a cluster in one job, whose name begins with "holdfast".
# If a target has a label such as "namespace", Prometheus renames the node's own to "exported_namespace".
groups:
  - name: holdfast-cluster
    rules:
      - alert: HoldfastDown
        # Fires when no node answers Prometheus.
        expr: max by (job) (up{job=~"holdfast.*"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No node of {{ $labels.job }} answers Prometheus.
          help: Run holdfast doctor. If the cluster is healthy, check the scrape job and its token.

      # One node that is cut off also finds no quorum, so all nodes must agree.
      - alert: HoldfastNoQuorum
        # Fires when no node that answers finds a quorum.
        expr: min by (job) (holdfast_cluster_verdict{verdict="no-quorum"}) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} cannot commit writes."
          help: Run holdfast doctor, and bring back the nodes that it names.

      # A node without a quorum sees the others as unreachable, so its view does not count here.
      - alert: HoldfastMemberSilent
        # Fires when a member does not answer the leader, also if it was the leader before.
        expr: |
          max by (job, node) (
            label_replace(holdfast_member_state{state="silent"}, "node", "$1", "exported_node", "(.+)")
            unless on (job, instance) holdfast_cluster_verdict{verdict="no-quorum"} == 1
          ) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: n{{ $labels.node }} of {{ $labels.job }} does not answer the leader.
          help: Start the node, or check the network to its peer port.

      - alert: HoldfastMemberNotReady
        # Fires when a member answers, but has not caught up or cannot reach the leader.
        expr: |
          max by (job, node) (
            label_replace(holdfast_member_state{state="not-ready"}, "node", "$1", "exported_node", "(.+)")
            unless on (job, instance) holdfast_cluster_verdict{verdict="no-quorum"} == 1
          ) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: n{{ $labels.node }} of {{ $labels.job }} answers, but has not caught up or cannot reach the leader.
          help: Read /readyz and the log of that node.

      - alert: HoldfastNoSpare
        # Fires when one failure can stop writes, which is always so with one or two voters.
        expr: |
          max by (job) (
            holdfast_cluster_can_lose
            unless on (job, instance) holdfast_cluster_verdict{verdict="no-quorum"} == 1
          ) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: One failure can stop the writes of {{ $labels.job }}.
          help: Stop no node. Mend what holdfast doctor finds, or join nodes until there are three.

      - alert: HoldfastLinkBroken
        # Fires when one node cannot reach another, although the leader reaches both.
        expr: max by (job, from, to) (holdfast_cluster_broken_link) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: n{{ $labels.from }} of {{ $labels.job }} cannot reach n{{ $labels.to }}, although the leader can.
          help: Check firewalls and routes. These two nodes cannot elect a leader together.

      - alert: HoldfastLinkTooLong
        # Fires when a round trip between nodes is above 330 ms.
        expr: holdfast_link_round_trip_seconds > 0.33
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The round trip from {{ $labels.instance }} to n{{ or $labels.exported_node $labels.node }} is above the supported 300 ms.
          help: Check the network and the load of both machines.

      # A rolling restart moves the lead up to once for each node.
      - alert: HoldfastFrequentLeaderChanges
        # Fires when the leader has changed more than six times in 15 minutes.
        expr: max by (job) (increase(holdfast_raft_leader_changes_total[15m])) > 6
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The leader of {{ $labels.job }} keeps changing.
          help: Run holdfast doctor, and look for slow disks, overloaded machines and failing links.

      - alert: HoldfastBackupMissing
        # Fires when there is no backup, or the last one is older than 26 hours.
        expr: time() - max by (job) (holdfast_last_backup_timestamp_seconds) > 26 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had no backup for more than a day."
          help: Run holdfast backup FILE, and check its timer.

  - name: holdfast-node
    rules:
      - alert: HoldfastScrapeFailing
        # Fires when a node does not answer Prometheus.
        expr: up{job=~"holdfast.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus."
          help: Start the node. If it runs, check the way to its client port.

      - alert: HoldfastAlarm
        # Fires when a node raises an alarm, such as `quota-near`.
        expr: holdfast_alarm == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} raises the alarm {{ or $labels.exported_name $labels.name }}."
          help: Run holdfast doctor for the remedy.

      - alert: HoldfastDiskNearFloor
        # Fires when a disk has less than twice `--disk-floor-bytes` free.
        expr: holdfast_disk_free_bytes < 2 * holdfast_disk_floor_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full.
          help: Free disk space, before the cluster refuses new data.

      - alert: HoldfastSlowSyncs
        # Fires when the 99th percentile of a node's log syncs is above 100 ms.
        expr: histogram_quantile(0.99, rate(holdfast_log_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Syncs of the log on {{ $labels.instance }} take more than 100 ms.
          help: Give the data directory a faster disk, or one that no other program keeps busy.

      - alert: HoldfastUnknownOutcomes
        # Fires when a write at a node has ended with an unknown outcome in the last 5 minutes.
        expr: increase(holdfast_writes_total{outcome="unknown"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Writes at {{ $labels.instance }} keep ending without an answer.
          help: Run holdfast doctor, and compare the clients' timeouts with the duration of writes.

      - alert: HoldfastOverloaded
        # Fires when a node has refused a call as `OVERLOADED` in the last 5 minutes.
        expr: increase(holdfast_refusals_total{reason="OVERLOADED"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps refusing calls because too many are waiting."
          help: See holdfast help overloaded.

      - alert: HoldfastLogLinesDropped
        # Fires when a node has dropped lines of its log in the last 5 minutes.
        expr: increase(holdfast_log_lines_dropped_total[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its log."
          help: Check the program that reads the standard error of the node.

  # A change source counts only after a long time under leases, so short jobs and claims by hand raise nothing.
  - name: holdfast-changesources
    interval: 1m
    rules:
      # Only ready nodes count, because the others may have an old state.
      - record: changesource:waiters
        expr: |
          max by (job, namespace, exported_namespace, changesource) (
            holdfast_changesource_waiters and on (job, instance) holdfast_ready == 1
          )

      - record: changesource:owner
        expr: |
          max by (job, namespace, exported_namespace, changesource, kind) (
            label_replace(holdfast_changesource_owner, "kind", "$1", "exported_kind", "(.+)")
            and on (job, instance) holdfast_ready == 1
          )

      # Leased for 55 of the last 60 minutes, which allows for failovers. The mark stays while the source has no owner.
      - record: changesource:expects_owner
        expr: |
          group without (kind) (count_over_time(changesource:owner{kind="leased"}[1h]) >= 55)
          or (
            last_over_time(changesource:expects_owner[1d])
            and changesource:waiters
            unless ignoring (kind) changesource:owner
          )

      - record: changesource:expects_standby
        expr: changesource:expects_owner and count_over_time((changesource:waiters > 0)[1h:1m]) >= 55

      - alert: HoldfastSourceUnowned
        # Fires when a change source has lost its owner, and no master has taken over.
        expr: changesource:expects_owner and changesource:waiters unless ignoring (kind) changesource:owner
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No master owns {{ $labels.changesource }} in namespace {{ or $labels.exported_namespace $labels.namespace }} of {{ $labels.job }}.
          help: Start a master, or read its log. If the source is retired, run holdfast changesource remove NAME --namespace NAMESPACE.

      - alert: HoldfastSourceNoStandby
        # Fires when a change source has an owner, but has lost its last standby.
        expr: |
          changesource:waiters == 0
          and last_over_time(changesource:expects_standby[1d])
          and ignoring (kind) changesource:owner
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.changesource }} has lost its last standby in namespace {{ or $labels.exported_namespace $labels.namespace }} of {{ $labels.job }}."
          help: Run holdfast master list --namespace NAMESPACE, and start the master that is down.

      # This counts scrapes, because a job that runs every minute can own its source at each evaluation.
      - record: changesource:mostly_leased
        expr: |
          group by (job, namespace, exported_namespace, changesource) (
            count_over_time(holdfast_changesource_fence[30m]) / count_over_time(holdfast_changesource_waiters[30m]) > 0.9
            and on (job, instance) holdfast_ready == 1
          )

      # A rolling restart grants a source up to once for each master. Periodic jobs leave theirs free in between.
      - alert: HoldfastSourceFlapping
        # Fires when a change source has been granted five times or more in 30 minutes.
        expr: |
          max by (job, namespace, exported_namespace, changesource) (changes(holdfast_changesource_fence[30m])) > 4
          and count_over_time(changesource:mostly_leased[1d]) >= 15
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.changesource }} keeps losing its owner in namespace {{ or $labels.exported_namespace $labels.namespace }} of {{ $labels.job }}."
          help: Read the log of a master. Its command may crash, or fail its check, on every machine.

  # docs/buildbot/monitoring.md#alerts says what to do. Only ready nodes count, because the others may have an old state.
  - name: holdfast-buildbot
    rules:
      - alert: HoldfastBuildbotNoMaster
        # Fires when a site has no active master.
        expr: |
          max by (job, namespace, exported_namespace, site, exported_site) (
            holdfast_buildbot_masters_active == 0
            and on (job, instance) holdfast_ready == 1
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Buildbot has no active master in namespace {{ or $labels.exported_namespace $labels.namespace }} of {{ $labels.job }}.
          help: Start a master. If the site is retired, run holdfast master forget --down --namespace NAMESPACE.

      - alert: HoldfastBuildbotStalled
        # Fires when a scheduler, the distributor or a reporter has had work for five minutes, and has done none of it.
        expr: |
          max by (job, namespace, exported_namespace, site, exported_site) (
            holdfast_buildbot_stalls > 0
            and on (job, instance) holdfast_ready == 1
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A scheduler, the distributor or a reporter is stalled in namespace {{ or $labels.exported_namespace $labels.namespace }} of {{ $labels.job }}.
          help: Run holdfast status --namespace NAMESPACE for its master. Read that master's twistd.log, and restart it.

      - alert: HoldfastBuildbotNoSpare
        # Fires when a site has an active master, but no second one.
        expr: |
          max by (job, namespace, exported_namespace, site, exported_site) (
            holdfast_buildbot_spares == 0
            and holdfast_buildbot_masters_active > 0
            and on (job, instance) holdfast_ready == 1
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Buildbot has no second master in namespace {{ or $labels.exported_namespace $labels.namespace }} of {{ $labels.job }}.
          help: Run holdfast status --namespace NAMESPACE, and start the master that is down.

      - alert: HoldfastBuildbotUnowned
        # Fires when a configured change source or scheduler runs on no master.
        expr: |
          max by (job, namespace, exported_namespace, site, exported_site) (
            holdfast_buildbot_changesources_unowned + holdfast_buildbot_schedulers_unowned > 0
            and holdfast_buildbot_masters_active > 0
            and on (job, instance) holdfast_ready == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A change source or scheduler runs on no master in namespace {{ or $labels.exported_namespace $labels.namespace }} of {{ $labels.job }}.
          help: Run holdfast status --namespace NAMESPACE for its name, and start a master that configures it.

      - alert: HoldfastBuildbotPollOverdue
        # Fires when a poll has run for longer than its limit.
        expr: |
          max by (job, namespace, exported_namespace, site, exported_site) (
            holdfast_buildbot_polls_overdue > 0
            and on (job, instance) holdfast_ready == 1
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A poll hangs in namespace {{ or $labels.exported_namespace $labels.namespace }} of {{ $labels.job }}.
          help: Run holdfast status --namespace NAMESPACE for its master, and end the command that hangs there.

      - alert: HoldfastBuildbotSkippedChange
        # Fires when a scheduler has skipped a change, because its own code failed.
        expr: |
          max by (job, namespace, exported_namespace, site, exported_site) (
            holdfast_buildbot_skipped_changes > 0
            and on (job, instance) holdfast_ready == 1
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A scheduler has skipped a change in namespace {{ or $labels.exported_namespace $labels.namespace }} of {{ $labels.job }}.
          help: Fix the error in twistd.log, then run python -m holdfast.buildbot.admin retry.
