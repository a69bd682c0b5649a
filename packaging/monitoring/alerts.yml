# Prometheus alerting rules. List this file under `rule_files`, as packaging/monitoring/prometheus.yml does.
# Each alert describes what to check first. `thalweg cluster health` lists the affected partitions and the causes.
groups:
  - name: thalweg
    rules:
      - alert: ThalwegNodeDown
        expr: up{job="thalweg"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: Check `systemctl status thalweg` and `journalctl -u thalweg` on that host.
      - alert: ThalwegPartitionsOffline
        expr: max(kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions are offline: they have no leader, so clients cannot produce or consume"
          description: All nodes that store the records of these partitions are down. Restart one of them.
      - alert: ThalwegNoActiveController
        expr: sum(kafka_controller_kafkacontroller_activecontrollercount) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No controller is active, so topics and leaders cannot change
          description: A majority of the nodes in controller.quorum.voters must be running and able to reach each other.
      - alert: ThalwegUnderMinIsr
        expr: kafka_server_replicamanager_underminisrpartitioncount > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects acks=all for {{ $value }} partitions: too few replicas are in sync"
          description: Check for a node that is down or slow.
      - alert: ThalwegDiskStalled
        expr: thalweg_stalled_log_dirs > 0
        labels: {severity: critical}
        annotations:
          summary: "A disk on {{ $labels.instance }} has stopped responding"
          description: Check the device and the kernel log. The node returns to service when the disk responds.
      - alert: ThalwegLogDirOffline
        expr: kafka_log_logmanager_offlinelogdirectorycount > 0
        labels: {severity: critical}
        annotations:
          summary: "A disk on {{ $labels.instance }} has failed"
          description: Check the node's log for the directory and the error. The node still serves its other disks.
      - alert: ThalwegDiskFull
        expr: thalweg_full_log_dirs > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects produce requests: a disk is nearly full"
          description: Add disk space. Reducing the retention of large topics, or deleting topics, also frees space, but destroys records.
      - alert: ThalwegDiskSpaceLow
        expr: thalweg_log_dir_free_bytes / thalweg_log_dir_capacity_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.path }} on {{ $labels.instance }} has {{ $value | humanizePercentage }} free space"
          description: Reduce the retention of the largest topics, move partitions to other brokers, or add disk space.
      - alert: ThalwegDiskFillingUp
        expr: >
          predict_linear(thalweg_log_dir_free_bytes[1h], 4 * 3600) < 0
          and thalweg_log_dir_free_bytes / thalweg_log_dir_capacity_bytes < 0.4
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.path }} on {{ $labels.instance }} will be full within 4 hours at the current rate"
          description: Find the growing topic on the dashboard, and reduce its retention or its producers' rate.
      - alert: ThalwegCertificateExpiresSoon
        expr: thalweg_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.store }} of listener {{ $labels.listener }} on {{ $labels.instance }} expires within 14 days"
          description: Replace the file. The node loads it without a restart, and logs an error if it cannot.
      - alert: ThalwegCertificateExpiring
        expr: thalweg_certificate_expiry_timestamp_seconds - time() < 86400
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.store }} of listener {{ $labels.listener }} on {{ $labels.instance }} has expired or expires within a day"
          description: Replace the file. New connections fail once the certificate has expired.
      - alert: ThalwegReplicaStalled
        expr: sum by (instance) (thalweg_stalled_replicas{cause!~"corrupt_log|unreadable_log"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} are not replicating"
          description: "`thalweg cluster health` shows the cause and the error."
      - alert: ThalwegReplicaDamaged
        expr: thalweg_damaged_replicas > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have been damaged for 15 minutes"
          description: "Check the disk. `thalweg cluster health` shows whether the replicas are being repaired."
      - alert: ThalwegObjectStoreFailing
        expr: thalweg_remote_store_check_failed > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its object store, so its disks may fill"
          description: "`thalweg doctor` shows the store's response."
      - alert: ThalwegBackupOverdue
        expr: thalweg_backup_age_seconds > 2 * thalweg_backup_interval_seconds and thalweg_backup_interval_seconds > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has had no complete backup for {{ $value }} seconds"
          description: "`thalweg cluster backup` shows what is missing and why."
      - alert: ThalwegTombstoneRemovalBlocked
        expr: thalweg_tombstone_removal_blocked_partitions > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} compacted partitions led by {{ $labels.instance }} cannot remove their tombstones"
          description: A replica is offline or behind. Start its broker, or move its replicas to other brokers.
      - alert: ThalwegMixedVersions
        expr: count by (job) (count by (job, version) (thalweg_build_info)) > 1
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "The nodes have been running {{ $value }} different versions for 6 hours"
          description: Finish or roll back the upgrade.
      - alert: ThalwegUnderReplicated
        expr: kafka_server_replicamanager_underreplicatedpartitions > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions led by {{ $labels.instance }} have been under-replicated for 10 minutes"
          description: Check for a node that is down or slow.
      - alert: ThalwegGroupStuck
        expr: >
          sum by (consumergroup, topic) (kafka_consumergroup_lag_sum) > 0
          unless on (consumergroup, topic) changes(kafka_consumergroup_current_offset_sum[15m]) > 0
          and on (consumergroup) kafka_consumergroup_members > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.consumergroup }} is stalled on {{ $labels.topic }} (lag: {{ $value }} records)"
          description: "`thalweg group describe GROUP --why` shows the stalled partitions and their consumers."
      - alert: ThalwegGroupFarBehind
        expr: max by (group, topic) (thalweg_group_lag_seconds) > 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind on {{ $labels.topic }}"
          description: "`thalweg group lag GROUP` shows whether the group is slow, stalled, abandoned or catching up."
      # The mirror alerts drop the instance label, so that they continue when the mirror coordinator moves.
      - alert: ThalwegMirrorFarBehind
        expr: max by (mirror) (thalweg_mirror_lag_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind its source"
          description: "`thalweg mirror describe {{ $labels.mirror }}` shows whether it is paused, throttled or disconnected."
      - alert: ThalwegMirrorPartitionsFailed
        expr: max by (mirror) (thalweg_mirror_failed_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Mirror {{ $labels.mirror }} has stopped copying {{ $value }} partitions"
          description: "`thalweg mirror describe {{ $labels.mirror }}` shows the reason and what to do."
      - alert: ThalwegMirrorIncomplete
        expr: max by (mirror) (thalweg_mirror_problems) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} cannot copy some topics, group offsets or ACLs"
          description: "`thalweg mirror describe {{ $labels.mirror }}` lists the problems."
      - alert: ThalwegMirrorRecoveryPointStale
        expr: time() - max by (mirror) (thalweg_mirror_recovery_point_timestamp_seconds) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} has no recent recovery point, so a failover could lose transactions that it has copied"
          description: "`thalweg mirror describe {{ $labels.mirror }}` shows why the recovery point does not advance."
      - alert: ThalwegMirrorProgressUnknown
        expr: max by (mirror) (thalweg_mirror_state{state!~"promoted|failed-over"}) unless on (mirror) thalweg_mirror_problems
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No broker reports the progress of mirror {{ $labels.mirror }}, so its other alerts cannot fire"
          description: Check that the topic __thalweg_mirrors has a leader, and that Prometheus scrapes it. A failover needs that broker.
      - alert: ThalwegDeadLettersBlocked
        expr: rate(thalweg_share_dead_letters_total{outcome="failed"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write a share group's dead letters, so the group will stop at them"
          description: The node's log names the group and the cause. Correct the dead-letter topic or its ACLs.
      - alert: ThalwegSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(thalweg_commit_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 disk sync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: Every acks=all write waits for a disk sync. Check for another process writing to the same disk.
      - alert: ThalwegServiceRestarting
        expr: increase(thalweg_service_restarts_total[10m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.service }} process of {{ $labels.instance }} keeps restarting"
          description: The node's /healthz shows why it last exited. The broker is not affected.
      - alert: ThalwegMetricsDropped
        expr: thalweg_dropped_series > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "{{ $value }} topic and group series are omitted from the metrics of {{ $labels.instance }}"
          description: Raise thalweg.metrics.series.max.
