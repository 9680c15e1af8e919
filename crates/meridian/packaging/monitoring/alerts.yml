# Prometheus alert rules for Meridian. They expect the scrape job to be named `meridian`.
groups:
  - name: meridian
    rules:
      - alert: MeridianNodeDown
        expr: up{job="meridian"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes"
          description: "Check that the node is running, and read its log."
      - alert: MeridianCheckFailed
        expr: meridian_health_status == 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.check }} check of {{ $labels.instance }} has failed"
          description: "The node is not ready. Run `meridian doctor` for the cause."
      - alert: MeridianCheckDegraded
        expr: meridian_health_status{check=~"node|performance|capacity"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.check }} check of {{ $labels.instance }} is degraded"
          description: "The node is beyond a threshold or misses an objective. Run `meridian doctor` for the cause."
      - alert: MeridianPeersUnreachable
        expr: sum by (job, instance) (meridian_nodes{state!="up"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees {{ $value }} nodes as suspected or down"
          description: "`meridian status` names them. Start them or restore the network."
      - alert: MeridianNodeImpaired
        expr: max by (job, peer) (avg_over_time(meridian_peer_impaired[2m])) > 0.5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.peer }} is much slower than the other nodes of its datacenter"
          description: "Requests avoid it. Check its disk, its CPU and the MTU of its links."
      - alert: MeridianQuorumLost
        expr: count by (job, keyspace, dc) (meridian_live_replicas * 2 <= meridian_replication_factor)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Some keys of {{ $labels.keyspace }} have no reachable quorum in {{ $labels.dc }}"
          description: "{{ $value }} nodes cannot reach a majority of the replicas there. Start the nodes or restore the network."
      - alert: MeridianUnderReplicated
        expr: count by (job, keyspace, dc) (meridian_live_replicas < meridian_replication_factor)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Some keys of {{ $labels.keyspace }} lack a replica in {{ $labels.dc }}"
          description: "Start the unreachable nodes, or replace them."
      - alert: MeridianErrorRateHigh
        expr: >-
          sum by (job, instance) (rate(meridian_request_failures_total[5m]))
          / sum by (job, instance) (rate(meridian_request_duration_seconds_count{operation!~"admin|replicas"}[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail"
          description: "`meridian_request_errors_total` has the error codes."
      - alert: MeridianReplicationLagHigh
        expr: meridian_replication_lag_seconds > 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value | humanizeDuration }} behind {{ $labels.peer }}"
          description: "Check the bandwidth between the nodes and their load."
      - alert: MeridianHintsDropped
        expr: sum by (job, instance) (increase(meridian_hints_dropped_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops hints"
          description: "Anti-entropy will deliver their writes, but later."
      - alert: MeridianRebuildStuck
        expr: meridian_stuck_vnodes > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} vnodes of {{ $labels.instance }} have no intact replica"
          description: "Restore a replica, or run `meridian repair accept-loss`."
      - alert: MeridianRowsDiffer
        expr: meridian_differing_rows > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found {{ $value }} rows that it cannot repair"
          description: "List them with `meridian repair verify`, then rewrite or delete their keys."
      - alert: MeridianDiskAlmostFull
        expr: meridian_disk_free_bytes / meridian_disk_size_bytes < 0.05
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} free"
          description: "Free up space. Writes fail on a full disk."
      - alert: MeridianCertificateExpiring
        expr: meridian_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: {severity: critical}
        annotations:
          summary: "A certificate in tls.{{ $labels.file }} of {{ $labels.instance }} has {{ $value | humanizeDuration }} left"
          description: "Replace it. The node reloads the file without a restart."
      # A node forgets the reports when it restarts, so this rule carries its own result forward.
      # It drops a time in the future, which a wrong clock has reported.
      - record: location:meridian_backup_recovery_point_timestamp_seconds:max
        expr: >-
          max by (job, location) (
            meridian_backup_recovery_point_timestamp_seconds{command="follow"}
            or last_over_time(location:meridian_backup_recovery_point_timestamp_seconds:max[7d]) <= time()
          )
      - alert: MeridianBackupStale
        expr: time() - location:meridian_backup_recovery_point_timestamp_seconds:max > 900
        labels: {severity: critical}
        annotations:
          summary: "The last recovery point in {{ $labels.location }} is {{ $value | humanizeDuration }} old"
          description: "Check that `meridian backup follow` is running, and read its output."
      - alert: MeridianWritesStalled
        expr: rate(meridian_write_stall_seconds_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Compaction on {{ $labels.instance }} is falling behind"
          description: "Reduce the write rate, raise `storage.compaction_mb_per_s` or use faster disks."
      - alert: MeridianConnectionsRefused
        expr: increase(meridian_door_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.door }} listener of {{ $labels.instance }} refuses connections"
          description: "Close idle client connections, or raise `limits.connections`."
      - alert: MeridianRestarting
        expr: changes(process_start_time_seconds{job="meridian"}[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps restarting"
          description: "Read its log, and check whether it runs out of memory."
