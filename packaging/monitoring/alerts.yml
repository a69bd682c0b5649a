# Alerts for Prometheus: name this file under `rule_files`, as packaging/monitoring/prometheus.yml does.
# Each says what to look at first; `thalweg cluster health` names the partitions and the reasons.
groups:
  - name: thalweg
    rules:
      - alert: ThalwegNodeDown
        expr: up{job="thalweg"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Look at `systemctl status thalweg` and `journalctl -u thalweg` there.
      - alert: ThalwegPartitionsOffline
        expr: max(kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader: nobody can write to them or read them"
          description: All nodes that have their records are down. Bring one of them back.
      - alert: ThalwegNoActiveController
        expr: sum(kafka_controller_kafkacontroller_activecontrollercount) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No controller is active, so topics and leaders cannot change
          description: A majority of the nodes in controller.quorum.voters has to run and reach each other.
      - alert: ThalwegAcksAllRefused
        expr: kafka_server_replicamanager_underminisrpartitioncount > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses acks=all for {{ $value }} partitions: too few replicas are in sync"
          description: Look for a node that is down or slow.
      - alert: ThalwegLogDirOffline
        expr: kafka_log_logmanager_offlinelogdirectorycount > 0
        labels: {severity: critical}
        annotations:
          summary: "A disk of {{ $labels.instance }} has failed"
          description: The node's log names the folder and the error. It serves what is on its other disks.
      - alert: ThalwegDiskFull
        expr: thalweg_full_log_dirs > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses producers: a disk is nearly full"
          description: Shorten the retention of the largest topics, delete some, or give the disk more room.
      - alert: ThalwegUnderReplicated
        expr: kafka_server_replicamanager_underreplicatedpartitions > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions led by {{ $labels.instance }} have lacked a replica for 10 minutes"
          description: Look for a node that is down or slow.
      - alert: ThalwegGroupStuck
        expr: >
          sum by (consumergroup, topic) (kafka_consumergroup_lag_sum) > 0
          unless on (consumergroup, topic) changes(kafka_consumergroup_current_offset_sum[15m]) > 0
          and on (consumergroup) kafka_consumergroup_members > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.consumergroup }} has {{ $value }} records of {{ $labels.topic }} to read and reads none"
          description: "`thalweg group describe GROUP --why` shows which partitions stand still, and whose they are."
      - alert: ThalwegSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(thalweg_commit_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Syncing the disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
          description: Every acks=all waits for it. Look for another program that writes to the same disk.
      - alert: ThalwegServiceRestarting
        expr: increase(thalweg_service_restarts_total[10m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.service }} process of {{ $labels.instance }} keeps restarting"
          description: The node's /healthz shows why it last exited. The broker is not affected.
      - alert: ThalwegMetricsLeftOut
        expr: thalweg_left_out_series > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "{{ $value }} series of topics and groups on {{ $labels.instance }} are not shown"
          description: Raise thalweg.metrics.series.max.
