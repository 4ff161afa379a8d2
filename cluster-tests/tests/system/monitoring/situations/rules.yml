# For promtool: the rules with their real durations, on series that the situations do not bring about.
rule_files: [../../../../../docs/deploy/alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      # The job holdfast-bad is just beyond each limit, and holdfast-good at it.
      - {series: 'up{job="holdfast-bad"}', values: 0x20}
      - {series: 'up{job="holdfast-good"}', values: 1x20}
      - {series: 'up{job="another-program"}', values: 0x20}
      - {series: 'holdfast_link_round_trip_seconds{job="holdfast-bad"}', values: 0.331x20}
      - {series: 'holdfast_link_round_trip_seconds{job="holdfast-good"}', values: 0.33x20}
      - {series: 'holdfast_raft_leader_changes_total{job="holdfast-bad"}', values: 0x15 7x4}
      - {series: 'holdfast_raft_leader_changes_total{job="holdfast-good"}', values: 0x15 5x4}
      - {series: 'holdfast_last_backup_timestamp_seconds{job="holdfast-bad"}', values: -93600x20}
      - {series: 'holdfast_last_backup_timestamp_seconds{job="holdfast-good"}', values: -93600+60x20}
      - {series: 'holdfast_alarm{job="holdfast-bad"}', values: 1x20}
      - {series: 'holdfast_alarm{job="holdfast-good"}', values: 0x20}
      - {series: 'holdfast_disk_floor_bytes{job="holdfast-bad"}', values: 100x20}
      - {series: 'holdfast_disk_free_bytes{job="holdfast-bad"}', values: 199x20}
      - {series: 'holdfast_disk_floor_bytes{job="holdfast-good"}', values: 100x20}
      - {series: 'holdfast_disk_free_bytes{job="holdfast-good"}', values: 200x20}
      - {series: 'holdfast_log_sync_duration_seconds_bucket{job="holdfast-bad", le="0.1024"}', values: 0+98x20}
      - {series: 'holdfast_log_sync_duration_seconds_bucket{job="holdfast-bad", le="+Inf"}', values: 0+100x20}
      - {series: 'holdfast_log_sync_duration_seconds_bucket{job="holdfast-good", le="0.0512"}', values: 0+100x20}
      - {series: 'holdfast_log_sync_duration_seconds_bucket{job="holdfast-good", le="+Inf"}', values: 0+100x20}
      # A single burst, as in a fail-over, is no alert.
      - {series: 'holdfast_writes_total{job="holdfast-bad", outcome="unknown"}', values: 0+1x20}
      - {series: 'holdfast_writes_total{job="holdfast-good", outcome="unknown"}', values: 0x17 90x2}
      - {series: 'holdfast_refusals_total{job="holdfast-bad", reason="OVERLOADED"}', values: 0+1x20}
      - {series: 'holdfast_refusals_total{job="holdfast-good", reason="OVERLOADED"}', values: 0x17 90x2}
      - {series: 'holdfast_log_lines_dropped_total{job="holdfast-bad"}', values: 0+1x20}
      - {series: 'holdfast_log_lines_dropped_total{job="holdfast-good"}', values: 3x20}
    promql_expr_test:
      - expr: count by (job, alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{job="holdfast-bad", alertname="HoldfastAlarm"}', value: 1}
          - {labels: '{job="holdfast-bad", alertname="HoldfastBackupMissing"}', value: 1}
          - {labels: '{job="holdfast-bad", alertname="HoldfastDiskNearFloor"}', value: 1}
          - {labels: '{job="holdfast-bad", alertname="HoldfastDown"}', value: 1}
          - {labels: '{job="holdfast-bad", alertname="HoldfastFrequentLeaderChanges"}', value: 1}
          - {labels: '{job="holdfast-bad", alertname="HoldfastLinkTooLong"}', value: 1}
          - {labels: '{job="holdfast-bad", alertname="HoldfastLogLinesDropped"}', value: 1}
          - {labels: '{job="holdfast-bad", alertname="HoldfastOverloaded"}', value: 1}
          - {labels: '{job="holdfast-bad", alertname="HoldfastScrapeFailing"}', value: 1}
          - {labels: '{job="holdfast-bad", alertname="HoldfastSlowSyncs"}', value: 1}
          - {labels: '{job="holdfast-bad", alertname="HoldfastUnknownOutcomes"}', value: 1}

  # Change sources. Most change after 70 minutes. No node is ready in the third hour, and n2 never is.
  - interval: 1m
    input_series:
      - {series: 'holdfast_ready{instance="n1"}', values: 1x119 0x59 1x1400}
      - {series: 'holdfast_ready{instance="n2"}', values: 0x100}
      - {series: 'holdfast_changesource_waiters{instance="n1", changesource="dead"}', values: 1x69 0x1500}
      - {series: 'holdfast_changesource_owner{instance="n1", changesource="dead", master="a", kind="leased"}', values: 1x69 stale}
      - {series: 'holdfast_changesource_waiters{instance="n2", changesource="dead"}', values: 1x100}
      - {series: 'holdfast_changesource_owner{instance="n2", changesource="dead", master="a", kind="leased"}', values: 1x100}
      - {series: 'holdfast_changesource_waiters{instance="n1", changesource="alone"}', values: 1x69 0x1500}
      - {series: 'holdfast_changesource_owner{instance="n1", changesource="alone", master="a", kind="leased"}', values: 1x69 stale}
      - {series: 'holdfast_changesource_owner{instance="n1", changesource="alone", master="b", kind="leased"}', values: _x71 1x1500}
      - {series: 'holdfast_changesource_waiters{instance="n1", changesource="back"}', values: 0x100}
      - {series: 'holdfast_changesource_owner{instance="n1", changesource="back", master="a", kind="leased"}', values: _x15 1x54 stale _x9 1x20}
      - {series: 'holdfast_changesource_waiters{instance="n1", changesource="removed"}', values: 0x79 stale}
      - {series: 'holdfast_changesource_owner{instance="n1", changesource="removed", master="a", kind="leased"}', values: 1x69 stale}
      # These raise nothing.
      - {series: 'holdfast_changesource_waiters{instance="n1", changesource="short"}', values: 0x100}
      - {series: 'holdfast_changesource_owner{instance="n1", changesource="short", master="a", kind="leased"}', values: _x16 1x53 stale}
      - {series: 'holdfast_changesource_waiters{instance="n1", changesource="repeated"}', values: 0x100}
      - {series: 'holdfast_changesource_owner{instance="n1", changesource="repeated", master="a", kind="leased"}', values: 1x29 stale _x9 1x29 stale}
      - {series: 'holdfast_changesource_waiters{instance="n1", changesource="by-hand"}', values: 0x100}
      - {series: 'holdfast_changesource_owner{instance="n1", changesource="by-hand", master="a", kind="manual"}', values: 1x69 stale}
      - {series: 'holdfast_changesource_waiters{instance="n1", changesource="buildbot"}', values: 0x100}
      - {series: 'holdfast_changesource_owner{instance="n1", changesource="buildbot", master="a", kind="buildbot"}', values: 1x69 stale}
      - {series: 'holdfast_changesource_waiters{instance="n1", changesource="brief-standby"}', values: 0x59 1x9 0x30}
      - {series: 'holdfast_changesource_owner{instance="n1", changesource="brief-standby", master="a", kind="leased"}', values: 1x100}
    promql_expr_test:
      - expr: count by (changesource, alertname) (ALERTS{alertstate="firing"})
        eval_time: 71m
        exp_samples: []
      - expr: count by (changesource, alertname) (ALERTS{alertstate="firing"})
        eval_time: 72m
        exp_samples:
          - {labels: '{changesource="dead", alertname="HoldfastSourceUnowned"}', value: 1}
          - {labels: '{changesource="back", alertname="HoldfastSourceUnowned"}', value: 1}
          - {labels: '{changesource="removed", alertname="HoldfastSourceUnowned"}', value: 1}
      - expr: count by (changesource, alertname) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{changesource="dead", alertname="HoldfastSourceUnowned"}', value: 1}
          - {labels: '{changesource="alone", alertname="HoldfastSourceNoStandby"}', value: 1}
      - expr: count by (changesource, alertname) (ALERTS{alertstate="firing"})
        eval_time: 200m
        exp_samples:
          - {labels: '{changesource="dead", alertname="HoldfastSourceUnowned"}', value: 1}
          - {labels: '{changesource="alone", alertname="HoldfastSourceNoStandby"}', value: 1}
      - expr: count by (changesource, alertname) (ALERTS{alertstate="firing"})
        eval_time: 26h
        exp_samples:
          - {labels: '{changesource="dead", alertname="HoldfastSourceUnowned"}', value: 1}

  # Sources that are granted again and again. The daemon of "crashing" has worked, and now dies soon after each start.
  - interval: 30s
    input_series:
      - {series: holdfast_ready, values: 1x120}
      - {series: 'holdfast_changesource_waiters{changesource="rotating"}', values: 0x120}
      - {series: 'holdfast_changesource_fence{changesource="rotating"}', values: 1x79 2x3 3x3 4x3 5x3 6x24}
      - {series: 'holdfast_changesource_waiters{changesource="never-worked"}', values: 0x120}
      - {series: 'holdfast_changesource_fence{changesource="never-worked"}', values: 1+1x120}
      - {series: 'holdfast_changesource_waiters{changesource="crashing"}', values: 0x120}
      - {series: 'holdfast_changesource_fence{changesource="crashing"}', values: 1x59 2 stale _x6 3 stale _x6 4 stale _x6 5 stale _x6 6 stale _x6 7 stale _x6 8 stale _x6}
      # These raise nothing.
      - {series: 'holdfast_changesource_waiters{changesource="restarted"}', values: 0x120}
      - {series: 'holdfast_changesource_fence{changesource="restarted"}', values: 1x79 2x3 3x3 4x3 5x28}
      - {series: 'holdfast_changesource_waiters{changesource="periodic"}', values: 0x120}
      - {series: 'holdfast_changesource_fence{changesource="periodic"}', values: 1x7 stale _ 2x7 stale _ 3x7 stale _ 4x7 stale _ 5x7 stale _ 6x7 stale _ 7x7 stale _ 8x7 stale _ 9x7 stale _ 10x7 stale _ 11x7 stale _ 12x7 stale _}
    promql_expr_test:
      - expr: count by (changesource, alertname) (ALERTS{alertstate="firing"})
        eval_time: 58m
        exp_samples:
          - {labels: '{changesource="rotating", alertname="HoldfastSourceFlapping"}', value: 1}
          - {labels: '{changesource="never-worked", alertname="HoldfastSourceFlapping"}', value: 1}
          - {labels: '{changesource="crashing", alertname="HoldfastSourceFlapping"}', value: 1}

  # The target has labels with the names of ours.
  - interval: 1m
    input_series:
      - {series: 'holdfast_ready{namespace="pods"}', values: 1x80}
      - {series: 'holdfast_changesource_waiters{namespace="pods", exported_namespace="prod", changesource="app"}', values: 0x80}
      - {series: 'holdfast_changesource_owner{namespace="pods", exported_namespace="prod", changesource="app", kind="leased"}', values: 1x69 stale}
      - {series: 'holdfast_changesource_waiters{namespace="pods", exported_namespace="staging", changesource="app"}', values: 0x80}
      - {series: 'holdfast_changesource_owner{namespace="pods", exported_namespace="staging", changesource="app", kind="leased"}', values: 1x80}
      - {series: 'holdfast_changesource_waiters{namespace="test", changesource="app", kind="vm"}', values: 0x80}
      - {series: 'holdfast_changesource_owner{namespace="test", changesource="app", kind="vm", exported_kind="leased"}', values: 1x69 stale}
      - {series: 'holdfast_buildbot_stalls{namespace="pods", exported_namespace="ci", site="rome", exported_site="1"}', values: 1x80}
      - {series: 'holdfast_buildbot_stalls{namespace="pods", exported_namespace="ci", site="rome", exported_site="2"}', values: 1x80}
      - {series: 'holdfast_member_state{instance="a", node="host-a", exported_node="3", state="silent"}', values: 1x80}
      - {series: 'holdfast_member_state{instance="b", node="host-b", exported_node="3", state="silent"}', values: 1x80}
    promql_expr_test:
      - expr: count by (alertname, exported_namespace, node) (ALERTS{alertstate="firing"})
        eval_time: 75m
        exp_samples:
          - {labels: '{alertname="HoldfastSourceUnowned", exported_namespace="prod"}', value: 1}
          - {labels: '{alertname="HoldfastSourceUnowned"}', value: 1}
          - {labels: '{alertname="HoldfastBuildbotStalled", exported_namespace="ci"}', value: 2}
          - {labels: '{alertname="HoldfastMemberSilent", node="3"}', value: 1}
