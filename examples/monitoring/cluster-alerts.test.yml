# Run with: promtool test rules examples/monitoring/cluster-alerts.test.yml
# In the first hour, node 1 restarts during its maintenance, and no alert fires. Afterwards every failure occurs, and its alert fires.
rule_files: [cluster-alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'raftyard_partition_status_available{job="db"}', values: 1x60 0x300 }
      - { series: 'raftyard_partition_problems{job="db",problem="no_majority"}', values: 0x60 3x300 }
      - { series: 'raftyard_partition_problems{job="db",problem="lacks_copy"}', values: 0x10 9x20 0x28 9x300 }
      - { series: 'raftyard_partition_operations{job="db",state="no_target"}', values: 0x60 9x300 }
      - { series: 'raftyard_partition_replicas_differing{job="db",node="2"}', values: 0x60 1x300 }
      - { series: 'raftyard_partition_node_working{job="db",node="1"}', values: 1x10 0x20 1x329 }
      - { series: 'raftyard_partition_node_maintenance{job="db",node="1"}', values: 0x5 1x30 0x324 }
      - { series: 'raftyard_partition_node_problem{job="db",node="2"}', values: 0x60 1x300 }
      - { series: 'raftyard_partition_node_fill_percent{job="db",node="2"}', values: 50x60 90x300 }
      - { series: 'raftyard_partition_node_fill_percent{job="db",node="3"}', values: 50x60 70x300 }
      - { series: 'raftyard_partition_node_low_space{job="db",node="3"}', values: 0x60 1x300 }
      - { series: 'raftyard_partition_status_problems{job="db",kind="full"}', values: 0x60 2x300 }
      - { series: 'raftyard_partition_balancing_paused{job="db"}', values: 0x60 1x300 }
      - { series: 'raftyard_partition_status_problems{job="db",kind="requests_fail"}', values: 0x10 4 0x48 9x300 }
      - { series: 'raftyard_partition_status_problems{job="db",kind="restoring"}', values: 0x60 1x300 }
    promql_expr_test:
      - expr: last_over_time(ALERTS{alertstate="firing"}[1h])
        eval_time: 1h
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6h
        exp_samples:
          - { labels: '{alertname="RaftyardCatalogUnavailable"}', value: 1 }
          - { labels: '{alertname="RaftyardPartitionsUnavailable"}', value: 1 }
          - { labels: '{alertname="RaftyardRepairStuck"}', value: 1 }
          - { labels: '{alertname="RaftyardReplicasDiffer"}', value: 1 }
          - { labels: '{alertname="RaftyardClusterNodeUnhealthy"}', value: 1 }
          - { labels: '{alertname="RaftyardStoreFilling"}', value: 2 }
          - { labels: '{alertname="RaftyardPartitionsFull"}', value: 1 }
          - { labels: '{alertname="RaftyardMaintenanceForgotten"}', value: 1 }
          - { labels: '{alertname="RaftyardRequestsFail"}', value: 1 }
          - { labels: '{alertname="RaftyardRestoreUnfinished"}', value: 1 }

  # One cluster loses a node and later its last node, while another cluster keeps running.
  - interval: 1m
    input_series:
      - { series: 'raftyard_partition_status_available{job="db",instance="1"}', values: 1x5 stale }
      - { series: 'raftyard_partition_status_available{job="db",instance="2"}', values: 1x20 stale }
      - { series: 'raftyard_partition_status_available{job="other",instance="1"}', values: 1x60 }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 20m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="RaftyardClusterVanished",job="db"}', value: 1 }

  # No cluster has ever been scraped.
  - interval: 1m
    alert_rule_test:
      - alertname: RaftyardClusterVanished
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: No node of any cluster reports metrics.
              description: Start the nodes, or repair the network or the scrape job. See docs/runbooks/partitions.md.
