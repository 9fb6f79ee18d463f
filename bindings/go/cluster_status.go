package raftyard

// #include "bridge.h"
import "C"

import (
	"time"
	"unsafe"
)

// ClusterStatus describes a cluster.
type ClusterStatus struct {
	// Identity is 0 while the cluster has none.
	Identity uint64
	// Replicas is the number of replicas that each partition should have.
	Replicas int
	Nodes    []NodeStatus
	// Partitions has all partitions, in the order of their keys.
	Partitions []PartitionStatus
	// Settled reports that every partition has its replicas, and that no replica needs to move.
	Settled                    bool
	Restoring, BalancingPaused bool
	// WaitingForNodes reports that at least half of the nodes with data have recently failed, so that no data moves.
	WaitingForNodes bool
	// Format is the format of Raftyard's commands and records. It rises when an upgrade is complete.
	Format int
	// ApplicationVersion is the highest "application_version" that every node supports.
	ApplicationVersion uint64
	Settings           SharedSettings
	// Operations has the most urgent operations, at most 100 in each state.
	Operations []Operation
	// OperationCounts has the number of all operations in each state.
	OperationCounts map[OperationState]int
	// Jobs has the running backups and restores by their node.
	Jobs map[uint64][]Job
	// Problems has everything that needs attention, the most serious problem first. A healthy cluster has none.
	Problems []Problem
	Catalog  CatalogStatus
	// Events has the latest changes that the reporting node has seen since its start, the newest first.
	Events []ClusterEvent
	// Node has reported this status at Time.
	Node uint64
	Time time.Time
	// Partial reports that Partitions has only those of the reporting node, which has restarted without the catalog.
	Partial bool
}

// SharedSettings has the settings that are in effect on all nodes. docs/configuration.md describes them.
type SharedSettings struct {
	SplitBytes           uint64
	SplitLoad            uint64
	MergeBytes           uint64
	MergeAfter           time.Duration
	DownAfter            time.Duration
	SessionsMax          uint64
	SessionBytesMax      uint64
	SessionTimeout       time.Duration
	VerifyInterval       time.Duration
	VerifyBytesPerSecond uint64
	FillPercentMax       uint64
}

// NodeStatus describes a node of a cluster.
type NodeStatus struct {
	Peer
	State NodeState
	// Release is empty if it is unknown.
	Release string
	// Problem describes what is wrong with the node, or is empty.
	Problem string
	// Alive reports that the node has been in contact recently.
	Alive bool
	// Down reports that the node has not worked for "down_after", so that its replicas are replaced.
	Down          bool
	InMaintenance bool
	// Busy reports that the store advances, but its load or a copy makes other work wait. This is not a problem.
	Busy bool
	// CatchingUp reports that some voters of the node are behind their leaders, and advance. Busy is then false.
	CatchingUp bool
	Condition  NodeCondition
	// ReplicasMissing counts the node's replicas that have failed or lack their data. It is 0 unless the node is alive.
	ReplicasMissing int
	// ApplicationVersion is unknown and 0 if Release is empty.
	ApplicationVersion uint64
	// DifferingSettings lists, with commas, the shared settings for which the node was started with another value.
	DifferingSettings string
	// CapacityBytes and FreeBytes describe the node's store. Both are 0 if they are unknown.
	CapacityBytes, FreeBytes uint64
	// Name is the node's NAME:PORT if it was given a host name, and is otherwise empty.
	Name string
	// Format is the newest format that the node supports. It and IODriver are known only if the node is alive.
	Format   int
	IODriver string
	// UnhealthyFor is how long the node has not worked, or 0.
	UnhealthyFor time.Duration
	// Replicas counts the partitions that have a voter on the node, and Leaders counts the partitions that it leads.
	Replicas, Leaders int
	// Bytes is the size of the replicas, and Load is the number of the leaders' commands and queries per second.
	Bytes, Load uint64
	// HasUnmeasuredReplica reports that the size of the node's replicas is incomplete.
	HasUnmeasuredReplica bool
}

// A NodeCondition is a node's health. Later releases may add conditions.
type NodeCondition uint32

// The conditions of a node.
const (
	// Nothing is known to be wrong.
	ConditionHealthy NodeCondition = C.RAFTYARD_CONDITION_HEALTHY
	// The store advances, but its load or a copy makes other work wait. This is not a fault.
	ConditionBusy NodeCondition = C.RAFTYARD_CONDITION_BUSY
	// Some of the node's voters are behind their leaders, and advance. This is not a fault.
	ConditionCatchingUp NodeCondition = C.RAFTYARD_CONDITION_CATCHING_UP
	// The store is slow, and its load does not explain that.
	ConditionSlow NodeCondition = C.RAFTYARD_CONDITION_SLOW
	// The store has rejected the latest snapshots.
	ConditionFull NodeCondition = C.RAFTYARD_CONDITION_FULL
	// The node does not contact the catalog's leader.
	ConditionSilent NodeCondition = C.RAFTYARD_CONDITION_SILENT
	// Most other nodes cannot connect to the node.
	ConditionUnreachable NodeCondition = C.RAFTYARD_CONDITION_UNREACHABLE
	// Most of the node's replicas do not keep up, and the node makes no progress.
	ConditionLagging NodeCondition = C.RAFTYARD_CONDITION_LAGGING
	// The store or the log fails to write.
	ConditionFailing NodeCondition = C.RAFTYARD_CONDITION_FAILING
	// A call to the store does not return.
	ConditionHung NodeCondition = C.RAFTYARD_CONDITION_HUNG
)

// NodeState determines what a cluster places on a node.
type NodeState uint32

// The states of a node.
const (
	// The node gets its share of the replicas and the leaders.
	NodeActive NodeState = C.RAFTYARD_NODE_ACTIVE
	// The node leads no partitions, and hosts only the replicas that no other node can take.
	NodeDrained NodeState = C.RAFTYARD_NODE_DRAINED
	// The node is removed as soon as it hosts no replica. Its id can never be used again.
	NodeLeaving NodeState = C.RAFTYARD_NODE_LEAVING
)

// PartitionStatus describes a partition.
type PartitionStatus struct {
	Partition
	// Membership has the members. Its Index is not set.
	Membership *Membership
	// Leader is the leader's node, or 0.
	Leader uint64
	// Bytes is the size that the store has measured, and Load is the number of commands and queries per second.
	Bytes, Load uint64
	// Measured reports that Bytes and Load are known.
	Measured bool
	Merging  bool
	// Problem describes what is wrong with the partition, or is empty.
	Problem string
	// Quarantined has the replicas whose data may be wrong.
	Quarantined []QuarantinedReplica
	// NoSoundCopy reports that the cluster cannot repair the partition until you call [Cluster.TrustReplica].
	NoSoundCopy bool
	// Wanted has the nodes that the partition is on or is moving to, its preferred leader first.
	Wanted []uint64
	// Unavailable has the nodes whose voters do not work, do not respond to the leader, or need a snapshot.
	Unavailable []uint64
	// CatchingUp has the nodes whose voters work, but are behind.
	CatchingUp []uint64
	// Operation is nil unless the cluster's Operations include one for this partition.
	Operation *Operation
	// Kept reports that automatic merges keep the boundary at the partition's start.
	Kept bool
	// ProblemKind is the stable name of Problem, as in the Kind of a [Problem], or is empty.
	ProblemKind string
	// CurrentLoad is the load that the leader has just reported. Load ignores small changes.
	CurrentLoad uint64
}

// A QuarantinedReplica serves no read, snapshot, backup or response.
type QuarantinedReplica struct {
	Node   uint64
	Reason QuarantineReason
	// Error is the store's error, or is empty.
	Error string
}

// A QuarantineReason is the evidence against a replica. Later releases may add reasons.
type QuarantineReason uint32

// The reasons for a quarantine.
const (
	// The checksums of the replicas disagree, and no checksum has a majority.
	QuarantineDisputed QuarantineReason = C.RAFTYARD_QUARANTINE_DISPUTED
	// The replica's checksum differs from that of the majority.
	QuarantineDiffers QuarantineReason = C.RAFTYARD_QUARANTINE_DIFFERS
	// The replica's store fails to read data that another replica can read.
	QuarantineUnreadable QuarantineReason = C.RAFTYARD_QUARANTINE_UNREADABLE
	// The replica's store has reported [ErrStoreCorrupt].
	QuarantineCorrupt QuarantineReason = C.RAFTYARD_QUARANTINE_CORRUPT
)

var asClusterStatus = resultsAs(func(r *C.raftyard_result) ClusterStatus { return goClusterStatus(r.cluster) })

func goClusterStatus(c *C.raftyard_cluster_info) ClusterStatus {
	jobs := map[uint64][]Job{}
	for _, node := range unsafe.Slice(c.nodes, c.node_count) {
		addJobs(jobs, node)
	}

	return ClusterStatus{
		Identity:           uint64(c.identity),
		Replicas:           int(c.replicas),
		Nodes:              goList(c.nodes, c.node_count, goNodeStatus),
		Partitions:         goList(c.partitions, c.partition_count, goPartitionStatus),
		Partial:            bool(c.is_partial),
		Settled:            bool(c.is_settled),
		Restoring:          bool(c.is_restoring),
		BalancingPaused:    bool(c.is_balancing_paused),
		WaitingForNodes:    bool(c.is_waiting_for_nodes),
		Format:             int(c.format),
		ApplicationVersion: uint64(c.application_version),
		Settings:           goSharedSettings(c.settings),
		Operations:         goList(c.operations, c.operation_count, goOperation),
		OperationCounts:    goOperationCounts(c.operation_counts, c.operation_state_count),
		Jobs:               jobs,
		Problems:           goList(c.problems, c.problem_count, goProblem),
		Catalog:            goCatalogStatus(c.catalog),
		Events:             goList(c.events, c.event_count, goClusterEvent),
		Node:               uint64(c.node),
		Time:               time.UnixMicro(int64(c.time_us)),
	}
}

// addJobs keeps the jobs out of NodeStatus, which must stay comparable.
func addJobs(jobs map[uint64][]Job, n *C.raftyard_node_info) {
	if n.job_count > 0 {
		jobs[uint64(n.id)] = goList(n.jobs, n.job_count, goJob)
	}
}

func goSharedSettings(s *C.raftyard_shared_settings) SharedSettings {
	return SharedSettings{
		SplitBytes:           uint64(s.split_bytes),
		SplitLoad:            uint64(s.split_load),
		MergeBytes:           uint64(s.merge_bytes),
		MergeAfter:           goDuration(s.merge_after_us),
		DownAfter:            goDuration(s.down_after_us),
		SessionsMax:          uint64(s.sessions_max),
		SessionBytesMax:      uint64(s.session_bytes_max),
		SessionTimeout:       goDuration(s.session_timeout_us),
		VerifyInterval:       goDuration(s.verify_interval_us),
		VerifyBytesPerSecond: uint64(s.verify_bytes_per_second),
		FillPercentMax:       uint64(s.fill_percent_max),
	}
}

func goNodeStatus(n *C.raftyard_node_info) NodeStatus {
	return NodeStatus{
		Peer:                 Peer{ID: uint64(n.id), Address: C.GoString(n.address), Zone: C.GoString(n.zone)},
		State:                NodeState(n.state),
		Release:              C.GoString(n.release),
		Problem:              C.GoString(n.problem),
		Alive:                bool(n.is_alive),
		Down:                 bool(n.is_down),
		HasUnmeasuredReplica: bool(n.has_unmeasured_replica),
		InMaintenance:        bool(n.is_in_maintenance),
		Busy:                 bool(n.is_busy),
		CatchingUp:           bool(n.is_catching_up),
		Condition:            NodeCondition(n.condition),
		ReplicasMissing:      int(n.replicas_missing),
		ApplicationVersion:   uint64(n.application_version),
		DifferingSettings:    C.GoString(n.differing_settings),
		CapacityBytes:        uint64(n.capacity_bytes),
		FreeBytes:            uint64(n.free_bytes),
		Name:                 C.GoString(n.name),
		Format:               int(n.format),
		IODriver:             C.GoString(n.io_driver),
		UnhealthyFor:         goDuration(n.unhealthy_for_us),
		Replicas:             int(n.replicas),
		Leaders:              int(n.leaders),
		Bytes:                uint64(n.bytes),
		Load:                 uint64(n.load),
	}
}

func goPartitionStatus(p *C.raftyard_partition_info) PartitionStatus {
	return PartitionStatus{
		Partition:   goPartition(p.partition),
		Membership:  goMembership(p.membership),
		Leader:      uint64(p.leader),
		Bytes:       uint64(p.bytes),
		Load:        uint64(p.load),
		Measured:    bool(p.is_measured),
		Merging:     bool(p.is_merging),
		Problem:     C.GoString(p.problem),
		Quarantined: goList(p.quarantined, p.quarantined_count, goQuarantinedReplica),
		NoSoundCopy: bool(p.has_no_sound_copy),
		Wanted:      goIDs(p.wanted, p.wanted_count),
		Unavailable: goIDs(p.unavailable, p.unavailable_count),
		CatchingUp:  goIDs(p.catching_up, p.catching_up_count),
		Operation:   goOptional(p.operation, goOperation),
		Kept:        bool(p.is_kept),
		ProblemKind: C.GoString(p.problem_kind),
		CurrentLoad: uint64(p.current_load),
	}
}

func goQuarantinedReplica(q *C.raftyard_quarantine_info) QuarantinedReplica {
	return QuarantinedReplica{Node: uint64(q.node), Reason: QuarantineReason(q.reason), Error: C.GoString(q.error)}
}
