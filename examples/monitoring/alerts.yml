# Alert rules for Prometheus. The first expects the job to be named raftyard.
groups:
  - name: raftyard
    rules:
      - alert: RaftyardNodeDown
        expr: up{job="raftyard"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          description: "Start it again. If its disk is lost, use raftyard cluster replace."

      - alert: RaftyardNoMajority
        expr: raftyard_groups_without_majority > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} sees {{ $value }} groups without a majority."
          description: "Their slots are not served. Bring the missing nodes back."

      - alert: RaftyardNoLeader
        expr: sum without (core, state) (raftyard_groups{state="leaderless"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no leader for {{ $value }} groups."
          description: "Check the network and the disks of their members."

      - alert: RaftyardGroupsFailed
        expr: sum without (core, state) (raftyard_groups{state="failed"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} replicas are stopped on {{ $labels.instance }}."
          description: "The node's log says why."

      - alert: RaftyardCoreStuck
        expr: raftyard_problems{kind="core_stuck"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "A core of {{ $labels.instance }} does not answer."
          description: "Restart the node."

      - alert: RaftyardDiskFull
        expr: raftyard_problems{kind="disk_full"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          description: "Make room. Writing resumes by itself."

      - alert: RaftyardRequestsFailing
        expr: sum without (kind, outcome) (rate(raftyard_requests_total{outcome=~"unavailable|unknown"}[5m]))
          / sum without (kind, outcome) (rate(raftyard_requests_total[5m])) > 0.01
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} fails {{ $value | humanizePercentage }} of its requests."
          description: "It is overloaded, or its groups keep losing their leaders."

      - alert: RaftyardNotReady
        expr: raftyard_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          description: "raftyard status says why."

      - alert: RaftyardPeerDown
        expr: raftyard_peer_up == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} can't reach node {{ $labels.peer }}."
          description: "If that node runs, check the network, and both logs for a refusal."

      - alert: RaftyardReplicasBehind
        expr: raftyard_replicas_lagging + raftyard_replicas_down > 0 and raftyard_peer_up == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.peer }} is behind in {{ $value }} groups that {{ $labels.instance }} leads."
          description: "Check that node's disk and network."

      - alert: RaftyardApplyStalled
        expr: sum without (core) (raftyard_apply_stalled) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} do not keep up with applying their logs."
          description: "Their groups are led by other nodes if possible. Check the node's CPU load, and look for slow scripts."

      - alert: RaftyardDiskFilling
        expr: raftyard_filesystem_available_bytes / raftyard_filesystem_size_bytes < 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left."
          description: "Enlarge the disk, or add nodes."

      - alert: RaftyardDiskSlow
        expr: histogram_quantile(0.99, rate(raftyard_wal_write_duration_seconds_bucket[5m])) > 0.1
          or raftyard_problems{kind="disk_slow"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Durable writes are slow on {{ $labels.instance }}."
          description: "Look for other users of the disk. raftyard wal probe measures it."

      - alert: RaftyardFrequentElections
        expr: increase(raftyard_leader_changes_total[15m]) / sum without (core, state) (raftyard_groups) > 5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The groups of {{ $labels.instance }} keep changing their leaders."
          description: "Check the network and the disks, or raise the election time-outs."

      - alert: RaftyardRestarting
        expr: resets(raftyard_uptime_seconds[30m]) > 2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps restarting."
          description: "The last line before each end says why."

      - alert: RaftyardConnectionsRejected
        expr: rate(raftyard_connections_rejected_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} turns clients away."
          description: "Raise connections_max, or find the client that leaks connections."
