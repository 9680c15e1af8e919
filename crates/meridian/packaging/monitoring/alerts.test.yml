# Run with `promtool test rules`. In each test the series are healthy until minute 9, unhealthy until
# minute 49, and healthy again afterwards. The alert must fire only in between.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: NodeDown
    interval: 1m
    input_series:
      - {series: 'up{job="meridian"}', values: 1x9 0x39 1x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianNodeDown", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: CheckFailed
    interval: 1m
    input_series:
      - {series: 'meridian_health_status{check="data"}', values: 0x9 2x39 0x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianCheckFailed", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: CheckDegraded
    interval: 1m
    input_series:
      - {series: 'meridian_health_status{check="performance"}', values: 0x9 1x39 0x30}
      - {series: 'meridian_health_status{check="cluster"}', values: 1x80}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianCheckDegraded", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: PeersUnreachable
    interval: 1m
    input_series:
      - {series: 'meridian_nodes{state="up"}', values: 3x9 2x39 3x30}
      - {series: 'meridian_nodes{state="down"}', values: 0x9 1x39 0x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianPeersUnreachable", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: NodeImpaired
    interval: 1m
    input_series:
      - {series: 'meridian_peer_impaired{peer="us-5"}', values: 0x9 1x39 0x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate, peer) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianNodeImpaired", alertstate="firing", peer="us-5"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: QuorumLost
    interval: 1m
    input_series:
      - {series: 'meridian_live_replicas{keyspace="app",dc="eu"}', values: 2x9 1x39 2x30}
      - {series: 'meridian_replication_factor{keyspace="app",dc="eu"}', values: 3x80}
    promql_expr_test:
      - {expr: 'ALERTS{alertname!="MeridianUnderReplicated"}', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS{alertname!="MeridianUnderReplicated"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianQuorumLost", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS{alertname!="MeridianUnderReplicated"}', eval_time: 75m, exp_samples: []}
    alert_rule_test:
      - alertname: MeridianQuorumLost
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: critical, keyspace: app, dc: eu}
            exp_annotations:
              summary: Some keys of app have no reachable quorum in eu
              description: 1 nodes cannot reach a majority of the replicas there. Start the nodes or restore the network.
  - name: UnderReplicated
    interval: 1m
    input_series:
      - {series: 'meridian_live_replicas{keyspace="app",dc="eu"}', values: 3x9 2x39 3x30}
      - {series: 'meridian_replication_factor{keyspace="app",dc="eu"}', values: 3x80}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianUnderReplicated", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: ErrorRateHigh
    interval: 1m
    input_series:
      - {series: 'meridian_request_failures_total', values: 0+4x9 40+6x39 280+4x30}
      - {series: 'meridian_request_duration_seconds_count{operation="get"}', values: 0+100x9 1000+100x39 5000+100x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianErrorRateHigh", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: ReplicationLagHigh
    interval: 1m
    input_series:
      - {series: 'meridian_replication_lag_seconds{peer="eu-2"}', values: 300x9 301x39 300x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianReplicationLagHigh", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: HintsDropped
    interval: 1m
    input_series:
      - {series: 'meridian_hints_dropped_total{peer="eu-2"}', values: 0+0x9 0+1x39 40+0x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianHintsDropped", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: RebuildStuck
    interval: 1m
    input_series:
      - {series: 'meridian_stuck_vnodes', values: 0x9 3x39 0x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianRebuildStuck", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: RowsDiffer
    interval: 1m
    input_series:
      - {series: 'meridian_differing_rows', values: 0x9 1x39 0x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianRowsDiffer", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: DiskAlmostFull
    interval: 1m
    input_series:
      - {series: 'meridian_disk_free_bytes', values: 5x9 4x39 5x30}
      - {series: 'meridian_disk_size_bytes', values: 100x80}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianDiskAlmostFull", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: CertificateExpiring
    interval: 1m
    input_series:
      - {series: 'meridian_certificate_expiry_timestamp_seconds{file="cert_file"}', values: 606000+0x49 31536000+0x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianCertificateExpiring", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: BackupStale
    interval: 1m
    input_series:
      - {series: 'meridian_backup_recovery_point_timestamp_seconds{command="follow", location="/b", instance="a"}', values: 0+60x9 stale}
      - {series: 'meridian_backup_recovery_point_timestamp_seconds{command="follow", location="/b", instance="b"}', values: _x50 3000+60x30}
      - {series: 'meridian_backup_recovery_point_timestamp_seconds{command="create", location="/c"}', values: 0x80}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianBackupStale", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: BackupStaysStale
    interval: 1m
    input_series:
      - {series: 'meridian_backup_recovery_point_timestamp_seconds{command="follow", location="/b"}', values: 0+60x9 stale}
    promql_expr_test:
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 25h
        exp_samples: [{labels: '{alertname="MeridianBackupStale", alertstate="firing"}', value: 1}]
  - name: WritesStalled
    interval: 1m
    input_series:
      - {series: 'meridian_write_stall_seconds_total', values: 0+5x9 50+7x39 330+5x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianWritesStalled", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: ConnectionsRefused
    interval: 1m
    input_series:
      - {series: 'meridian_door_refused_total{door="resp"}', values: 0+0x9 0+1x39 40+0x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianConnectionsRefused", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
  - name: Restarting
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="meridian"}', values: 0+0x9 0+60x39 2400+0x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, alertstate) (ALERTS)
        eval_time: 45m
        exp_samples: [{labels: '{alertname="MeridianRestarting", alertstate="firing"}', value: 1}]
      - {expr: 'ALERTS', eval_time: 75m, exp_samples: []}
