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
