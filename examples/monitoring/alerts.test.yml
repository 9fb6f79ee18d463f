# Run with: promtool test rules examples/monitoring/alerts.test.yml
# In the first hour, a peer restarts, and no alert fires. In the second hour, every failure occurs, and every alert fires.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="raftyard"}', values: 1x60 0x60 }
      - { series: 'raftyard_ready', values: 1x60 0x60 }
      - { series: 'raftyard_groups_without_majority', values: 0x60 4x60 }
      - { series: 'raftyard_groups{core="0",state="led"}', values: 8x121 }
      - { series: 'raftyard_groups{core="0",state="leaderless"}', values: 0x60 4x60 }
      - { series: 'raftyard_groups{core="0",state="failed"}', values: 0x60 1x60 }
      - { series: 'raftyard_problems{kind="core_stuck"}', values: 0x60 1x60 }
      - { series: 'raftyard_problems{kind="certificate_expiring"}', values: 0x60 1x60 }
      - { series: 'raftyard_problems{kind="disk_full"}', values: 0x60 1x60 }
      - { series: 'raftyard_problems{kind="under_replicated"}', values: 0x30 1 1 0x27 1x60 }
      - { series: 'raftyard_problems{kind="memory_full"}', values: 0x60 1x60 }
      - { series: 'raftyard_memory_used_bytes', values: 50x60 99x60 }
      - { series: 'raftyard_memory_limit_bytes', values: 100x121 }
      - { series: 'raftyard_requests_total{kind="write",outcome="ok"}', values: 0+1000x121 }
      - { series: 'raftyard_requests_total{kind="write",outcome="unavailable"}', values: 0+1x60 60+50x60 }
      - { series: 'raftyard_peer_up{peer="2"}', values: 1x30 0 0 1x27 0x60 }
      - { series: 'raftyard_peer_up{peer="3"}', values: 1x121 }
      - { series: 'raftyard_replicas_down{peer="3"}', values: 0x121 }
      - { series: 'raftyard_replicas_lagging{peer="3"}', values: 0x60 2x60 }
      - { series: 'raftyard_apply_stalled{core="0"}', values: 0x30 1 1 0x27 1x60 }
      - { series: 'raftyard_filesystem_used_bytes', values: 50x60 90x60 }
      - { series: 'raftyard_filesystem_available_bytes', values: 50x60 10x60 }
      - { series: 'raftyard_wal_write_duration_seconds_bucket{le="0.1"}', values: 0+100x60 6000+50x60 }
      - { series: 'raftyard_wal_write_duration_seconds_bucket{le="0.5"}', values: 0+100x121 }
      - { series: 'raftyard_wal_write_duration_seconds_bucket{le="+Inf"}', values: 0+100x121 }
      - { series: 'raftyard_leader_changes_total', values: 8x30 16x29 16+10x60 }
      - { series: 'raftyard_problems{kind="restarting"}', values: 0x60 1x60 }
      - { series: 'raftyard_problems{kind="resharding_stalled"}', values: 0x60 1x60 }
      - { series: 'raftyard_problems{kind="log_failed"}', values: 0x60 1x60 }
      - { series: 'raftyard_problems{kind="waiting"}', values: 0x60 1x60 }
      - { series: 'raftyard_problems{kind="beacon_unhealthy"}', values: 0x60 1x60 }
      - { series: 'raftyard_connections_rejected_total', values: 0x60 0+5x60 }
    promql_expr_test:
      - expr: last_over_time(ALERTS{alertstate="firing"}[1h])
        eval_time: 1h
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - { labels: '{alertname="RaftyardNodeDown"}', value: 1 }
          - { labels: '{alertname="RaftyardNoMajority"}', value: 1 }
          - { labels: '{alertname="RaftyardNoLeader"}', value: 1 }
          - { labels: '{alertname="RaftyardGroupsFailed"}', value: 1 }
          - { labels: '{alertname="RaftyardCoreStuck"}', value: 1 }
          - { labels: '{alertname="RaftyardDiskFull"}', value: 1 }
          - { labels: '{alertname="RaftyardUnderReplicated"}', value: 1 }
          - { labels: '{alertname="RaftyardMemoryFull"}', value: 1 }
          - { labels: '{alertname="RaftyardMemoryFilling"}', value: 1 }
          - { labels: '{alertname="RaftyardRequestsFailing"}', value: 1 }
          - { labels: '{alertname="RaftyardNotReady"}', value: 1 }
          - { labels: '{alertname="RaftyardPeerDown"}', value: 1 }
          - { labels: '{alertname="RaftyardReplicasBehind"}', value: 1 }
          - { labels: '{alertname="RaftyardApplyStalled"}', value: 1 }
          - { labels: '{alertname="RaftyardDiskFilling"}', value: 1 }
          - { labels: '{alertname="RaftyardDiskSlow"}', value: 1 }
          - { labels: '{alertname="RaftyardFrequentElections"}', value: 1 }
          - { labels: '{alertname="RaftyardRestarting"}', value: 1 }
          - { labels: '{alertname="RaftyardConnectionsRejected"}', value: 1 }
          - { labels: '{alertname="RaftyardCertificateExpiring"}', value: 1 }
          - { labels: '{alertname="RaftyardReshardingStalled"}', value: 1 }
          - { labels: '{alertname="RaftyardLogFailed"}', value: 1 }
          - { labels: '{alertname="RaftyardWaiting"}', value: 1 }
          - { labels: '{alertname="RaftyardBeaconUnhealthy"}', value: 1 }
