# Tests of the mirror alerts, for `promtool test rules`. Each mirror is named after its condition.
rule_files: [../../../packaging/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'thalweg_mirror_state{instance="a",mirror="healthy",state="mirroring"}', values: 1+0x12}
      - {series: 'thalweg_mirror_state{instance="b",mirror="healthy",state="mirroring"}', values: 1+0x12}
      - {series: 'thalweg_mirror_problems{instance="a",mirror="healthy"}', values: 0+0x10 1 1}
      - {series: 'thalweg_mirror_failed_partitions{instance="a",mirror="healthy"}', values: 0+0x12}
      - {series: 'thalweg_mirror_lag_seconds{instance="a",mirror="healthy",topic="t"}', values: 2+0x12}
      - {series: 'thalweg_mirror_recovery_point_timestamp_seconds{instance="a",mirror="healthy"}', values: 0+60x12}
      - {series: 'thalweg_mirror_state{instance="a",mirror="promoted",state="promoted"}', values: 1+0x12}
      - {series: 'thalweg_mirror_state{instance="a",mirror="failed-over",state="failed-over"}', values: 1+0x12}
      # The coordinator moves while the alert is pending.
      - {series: 'thalweg_mirror_lag_seconds{instance="a",mirror="behind",topic="t"}', values: 0+60x8 stale}
      - {series: 'thalweg_mirror_lag_seconds{instance="b",mirror="behind",topic="t"}', values: _x9 540+60x3}
      - {series: 'thalweg_mirror_failed_partitions{instance="a",mirror="failed"}', values: 2+0x12}
      - {series: 'thalweg_mirror_problems{instance="a",mirror="incomplete"}', values: 1+0x12}
      - {series: 'thalweg_mirror_recovery_point_timestamp_seconds{instance="a",mirror="stale"}', values: 30+0x12}
      - {series: 'thalweg_mirror_state{instance="a",mirror="unreported",state="mirroring"}', values: 1+0x12}
    promql_expr_test:
      - expr: count by (alertname, mirror) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="ThalwegMirrorFarBehind",mirror="behind"}', value: 1}
          - {labels: '{alertname="ThalwegMirrorPartitionsFailed",mirror="failed"}', value: 1}
          - {labels: '{alertname="ThalwegMirrorIncomplete",mirror="incomplete"}', value: 1}
          - {labels: '{alertname="ThalwegMirrorRecoveryPointStale",mirror="stale"}', value: 1}
          - {labels: '{alertname="ThalwegMirrorProgressUnknown",mirror="unreported"}', value: 1}
