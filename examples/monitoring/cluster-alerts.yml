# Alert rules for a program that is built on Cluster and serves Raftyard's admin handler. Every node exports the state of the whole
# cluster, so the rules combine the nodes of each scrape job. Give each cluster its own job.
groups:
  - name: raftyard-cluster
    rules:
      # All other rules need at least one node that can be scraped.
      - alert: RaftyardClusterVanished
        expr: |
          (
            max by (job) (max_over_time(raftyard_partition_status_available[1d]))
            unless max by (job) (raftyard_partition_status_available)
          )
          or on () absent(raftyard_partition_status_available)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'No node of {{ or $labels.job "any cluster" }} reports metrics.'
          description: "Start the nodes, or repair the network or the scrape job. See docs/runbooks/partitions.md."

      - alert: RaftyardCatalogUnavailable
        expr: max by (job) (raftyard_partition_status_available) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} can reach the catalog."
          description: "The cluster cannot repair itself. Bring the missing nodes back. See docs/runbooks/partitions.md."

      - alert: RaftyardPartitionsUnavailable
        expr: max by (job) (raftyard_partition_problems{problem=~"stopped|no_majority|no_leader|no_sound_copy"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} serve no requests."
          description: "Run raftyard partitions ADMIN status, and bring the missing nodes back. See docs/runbooks/partitions.md."

      - alert: RaftyardRequestsFail
        expr: max by (job) (raftyard_partition_status_problems{kind="requests_fail"}) > 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "Requests to {{ $labels.job }} keep failing."
          description: "Follow the section Requests fail in docs/runbooks/partitions.md."

      - alert: RaftyardPartitionsFull
        expr: max by (job) (raftyard_partition_status_problems{kind="full"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} are full, and serve only reads and deletions."
          description: "Follow the section The stores fill up in docs/runbooks/partitions.md."

      - alert: RaftyardRestoreUnfinished
        expr: max by (job) (raftyard_partition_status_problems{kind="restoring"}) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has been restoring a backup for an hour, and serves no requests."
          description: "If raftyard partitions ADMIN status lists no job, resume or cancel the restore."

      - alert: RaftyardRepairStuck
        expr: |
          max by (job) (raftyard_partition_problems{problem="lacks_copy"}) > 0
          and max by (job) (raftyard_partition_operations{state=~"no_target|member_failed|outage|backing_off"}) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.job }} lack a copy that the cluster cannot restore."
          description: "Run raftyard partitions ADMIN status for the reason. See docs/runbooks/partitions.md."

      - alert: RaftyardReplicasDiffer
        expr: max by (job, node) (raftyard_partition_replicas_differing) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} replicas on node {{ $labels.node }} of {{ $labels.job }} are quarantined."
          description: "Follow the section Compare replicas in docs/runbooks/partitions.md."

      - alert: RaftyardClusterNodeUnhealthy
        expr: |
          max by (job, node) (raftyard_partition_node_problem == 1 or raftyard_partition_node_working == 0)
          unless max by (job, node) (raftyard_partition_node_maintenance) == 1
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} is not healthy."
          description: "Run raftyard partitions ADMIN status for the cause. See docs/runbooks/partitions.md."

      - alert: RaftyardStoreFilling
        expr: |
          max by (job, node) (raftyard_partition_node_fill_percent) >= 80
          or max by (job, node) (raftyard_partition_node_fill_percent and raftyard_partition_node_low_space == 1)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The store of node {{ $labels.node }} of {{ $labels.job }} is {{ $value }}% full."
          description: "Follow the section The stores fill up in docs/runbooks/partitions.md."

      - alert: RaftyardMaintenanceForgotten
        expr: max by (job) (raftyard_partition_node_maintenance or raftyard_partition_balancing_paused) == 1
        for: 4h
        labels: { severity: warning }
        annotations:
          summary: "A node of {{ $labels.job }} has been in maintenance, or its balancing has been paused, for four hours."
          description: "Run raftyard partitions ADMIN with maintenance NODE off, or with balancing resume."
