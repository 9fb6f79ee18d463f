# Alert rules for Prometheus. RaftyardNodeDown expects the scrape job to be named "raftyard".
# The annotation `problem` names the problem that `raftyard cluster status` reports for the same condition.
groups:
  - name: raftyard
    rules:
      - alert: RaftyardNodeDown
        expr: up{job="raftyard"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not responding."
          description: "Restart the node. If its disk is lost, follow docs/server/runbooks/lost-disk.md."
          problem: peer_down
          runbook: docs/server/runbooks/unhealthy-node.md

      - alert: RaftyardNoMajority
        expr: raftyard_groups_without_majority > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} sees {{ $value }} groups without a majority."
          description: "The slots of these groups are unavailable. Restart the missing nodes. If that is impossible, follow docs/server/runbooks/lost-majority.md."
          problem: no_majority
          runbook: docs/server/runbooks/lost-majority.md

      - alert: RaftyardNoLeader
        expr: sum without (core, state) (raftyard_groups{state="leaderless"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no known leader for {{ $value }} groups."
          description: "Check the network and the disks of the nodes that host these groups."
          problem: no_leader
          runbook: docs/server/runbooks/lost-majority.md

      - alert: RaftyardGroupsFailed
        expr: sum without (core, state) (raftyard_groups{state="failed"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} replicas are stopped on {{ $labels.instance }}."
          description: "The node's log gives the reason. If the disk lost data, follow docs/server/runbooks/corrupt-log.md."
          problem: groups_failed
          runbook: docs/server/runbooks/corrupt-log.md

      - alert: RaftyardCoreStuck
        expr: raftyard_problems{kind="core_stuck"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "A core of {{ $labels.instance }} is not responding."
          description: "Restart the node."
          problem: core_stuck
          runbook: docs/server/runbooks/unhealthy-node.md

      - alert: RaftyardDiskFull
        expr: raftyard_problems{kind="disk_full"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          description: "Free some space, and writes resume automatically."
          problem: disk_full
          runbook: docs/server/runbooks/full-disk.md

      - alert: RaftyardUnderReplicated
        expr: raftyard_problems{kind="under_replicated"} > 0
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} sees groups with fewer copies than the configured number of replicas."
          description: "Run `raftyard cluster status`, and add nodes if the cluster has too few."
          problem: under_replicated
          runbook: docs/server/runbooks/unhealthy-node.md

      - alert: RaftyardMemoryFull
        expr: raftyard_problems{kind="memory_full"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} or one of its peers has reached maxmemory."
          description: "Writes that add data are rejected."
          problem: memory_full
          runbook: docs/server/runbooks/out-of-memory.md

      - alert: RaftyardRequestsFailing
        expr: sum without (kind, outcome) (rate(raftyard_requests_total{outcome=~"unavailable|unknown"}[5m]))
          / sum without (kind, outcome) (rate(raftyard_requests_total[5m])) > 0.01
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of its requests."
          description: "The node is overloaded, or its groups keep losing their leaders."
          problem: requests_failing
          runbook: docs/server/runbooks/overload.md

      - alert: RaftyardNotReady
        expr: raftyard_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          description: "Run raftyard status on the node to see the reason."
          problem: not_ready
          runbook: docs/server/runbooks/unhealthy-node.md

      - alert: RaftyardPeerDown
        expr: raftyard_peer_up == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach node {{ $labels.peer }}."
          description: "If that node is running, check the network, and look for a rejected connection in the logs of both nodes."
          problem: peer_down
          runbook: docs/server/runbooks/unhealthy-node.md

      - alert: RaftyardReplicasBehind
        expr: raftyard_replicas_lagging + raftyard_replicas_down > 0 and raftyard_peer_up == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.peer }} is lagging in {{ $value }} groups that {{ $labels.instance }} leads."
          description: "Check that node's disk and network."
          problem: replicas_behind
          runbook: docs/server/runbooks/unhealthy-node.md

      - alert: RaftyardApplyStalled
        expr: sum without (core) (raftyard_apply_stalled) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} do not keep up with applying their logs."
          description: "Other nodes take over the leadership of these groups if they can. Check the node's CPU load, and look for slow scripts."
          problem: apply_stalled
          runbook: docs/server/runbooks/overload.md

      - alert: RaftyardDiskFilling
        expr: raftyard_filesystem_available_bytes / (raftyard_filesystem_available_bytes + raftyard_filesystem_used_bytes) < 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk space left."
          description: "Enlarge the disk, delete keys, or add nodes."
          problem: disk_filling
          runbook: docs/server/runbooks/full-disk.md

      - alert: RaftyardMemoryFilling
        expr: raftyard_memory_used_bytes / (raftyard_memory_limit_bytes > 0) > 0.85
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its maxmemory."
          description: "Delete keys, add memory, or add nodes."
          problem: memory_filling
          runbook: docs/server/runbooks/out-of-memory.md

      - alert: RaftyardDiskSlow
        expr: histogram_quantile(0.99, rate(raftyard_wal_write_duration_seconds_bucket[5m])) > 0.1
          or raftyard_problems{kind="disk_slow"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Durable writes are slow on {{ $labels.instance }}."
          description: "Look for other processes that use the disk. Run raftyard wal probe to measure its fsync latency."
          problem: disk_slow
          runbook: docs/server/runbooks/overload.md

      - alert: RaftyardFrequentElections
        expr: increase(raftyard_leader_changes_total[15m]) / sum without (core, state) (raftyard_groups) > 5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The groups of {{ $labels.instance }} keep changing their leaders."
          description: "Check the network and the disks, or raise the election timeouts."
          problem: frequent_elections
          runbook: docs/server/runbooks/unhealthy-node.md

      - alert: RaftyardRestarting
        expr: max_over_time(raftyard_problems{kind="restarting"}[1m]) > 0
        for: 0s
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps restarting."
          description: "The last log line before each exit gives the reason. If there is no such line, check whether the node ran out of memory."
          problem: restarting
          runbook: docs/server/runbooks/unhealthy-node.md

      - alert: RaftyardConnectionsRejected
        expr: rate(raftyard_connections_rejected_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is rejecting client connections."
          description: "Raise connections_max, or find the client that leaks connections."
          problem: connections_rejected
          runbook: docs/server/runbooks/overload.md

      - alert: RaftyardCertificateExpiring
        expr: raftyard_problems{kind="certificate_expiring"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires soon, or has expired."
          description: "Renew the certificate and send SIGHUP to the node."
          problem: certificate_expiring
          runbook: docs/server/runbooks/rotate-credentials.md

      - alert: RaftyardReshardingStalled
        expr: raftyard_problems{kind="resharding_stalled"} > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} sees a resharding that makes no progress."
          description: "The slots that are in flight may be unavailable. Run `raftyard cluster status`, and fix the other problems."
          problem: resharding_stalled
          runbook: docs/server/runbooks/resharding.md

      - alert: RaftyardLogFailed
        expr: raftyard_problems{kind="log_failed"} > 0
        for: 0s
        labels: { severity: critical }
        annotations:
          summary: "A write-ahead log of {{ $labels.instance }} has failed."
          description: "The node exits. Check the kernel log for I/O errors."
          problem: log_failed
          runbook: docs/server/runbooks/corrupt-log.md

      - alert: RaftyardWaiting
        expr: raftyard_problems{kind="waiting"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is waiting to become a member."
          description: "Run raftyard status on the node to see the reason."
          problem: waiting
          runbook: docs/server/runbooks/unhealthy-node.md

      - alert: RaftyardBeaconUnhealthy
        expr: raftyard_problems{kind="beacon_unhealthy"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The beacon member of {{ $labels.instance }} has no leader or cannot vote."
          description: "The groups keep serving, but nodes may be unable to publish new addresses."
          problem: beacon_unhealthy
          runbook: docs/server/runbooks/unhealthy-node.md
