package raftyard

// #include "bridge.h"
import "C"

import "time"

// GroupStatus describes a group as its replica on this node sees it.
type GroupStatus struct {
	Group, Replica, Term uint64
	Role                 Role
	// Leader is the leader's node, or 0.
	Leader uint64
	// PreferredLeader is the node that should lead whenever it is available, or 0.
	PreferredLeader                      uint64
	LastIndex, CommitIndex, AppliedIndex uint64
	// DurableIndex is the highest index that has been fsynced to this node's log.
	DurableIndex uint64
	// Membership is the newest membership in the log, which may be uncommitted.
	Membership *Membership
	// Peers has the other members. Only the leader lists them.
	Peers []PeerStatus
	// Failure is the reason why the replica has stopped, or is empty.
	Failure string
}

// PeerStatus describes another member as the leader sees it.
type PeerStatus struct {
	Node, Replica uint64
	// MatchIndex is the index up to which the member has durably stored every entry.
	MatchIndex uint64
	// DownFor is the time since the member last responded, or 0 if that is less than "election_timeout_max".
	DownFor                  time.Duration
	Reachable, NeedsSnapshot bool
}

// Role is the state of a replica.
type Role uint32

// The roles of a replica.
const (
	// The replica follows a leader, or waits for an election.
	RoleFollower Role = C.RAFTYARD_ROLE_FOLLOWER
	// The replica asks whether it could win an election.
	RolePreCandidate Role = C.RAFTYARD_ROLE_PRE_CANDIDATE
	// The replica asks for votes.
	RoleCandidate Role = C.RAFTYARD_ROLE_CANDIDATE
	// The replica leads its group.
	RoleLeader Role = C.RAFTYARD_ROLE_LEADER
	// This node's disk has lost the replica, and the leader replaces it.
	RoleLost Role = C.RAFTYARD_ROLE_LOST
	// The replica has failed, or is closed.
	RoleFailed Role = C.RAFTYARD_ROLE_FAILED
)

// A Comparison is the result of comparing the checksums of replicas. They are all equal if both lists of nodes are empty.
type Comparison struct {
	Differing []uint64
	// Unverified has the nodes that have returned no checksum.
	Unverified []uint64
}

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
}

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

var (
	asStatus     = resultsAs(func(r *C.raftyard_result) GroupStatus { return goGroupStatus(*r.groups) })
	asStatuses   = resultsAs(func(r *C.raftyard_result) []GroupStatus { return goList(r.groups, r.count, goGroupStatus) })
	asComparison = resultsAs(func(r *C.raftyard_result) Comparison {
		c, id := r.comparison, func(id u64) uint64 { return uint64(id) }
		return Comparison{goList(c.differing, c.differing_count, id), goList(c.unverified, c.unverified_count, id)}
	})
	asClusterStatus = resultsAs(func(r *C.raftyard_result) ClusterStatus {
		c := r.cluster
		return ClusterStatus{
			Identity: uint64(c.identity), Replicas: int(c.replicas), Nodes: goList(c.nodes, c.node_count, goNodeStatus),
			Partitions: goList(c.partitions, c.partition_count, goPartitionStatus), Settled: bool(c.is_settled),
			Restoring: bool(c.is_restoring), BalancingPaused: bool(c.is_balancing_paused),
		}
	})
)

func goGroupStatus(g *C.raftyard_group_info) GroupStatus {
	return GroupStatus{
		Group: uint64(g.group), Replica: uint64(g.replica), Term: uint64(g.term), Role: Role(g.role),
		Leader: uint64(g.leader), PreferredLeader: uint64(g.preferred_leader), LastIndex: uint64(g.last_index),
		CommitIndex: uint64(g.commit_index), AppliedIndex: uint64(g.applied_index), DurableIndex: uint64(g.durable_index),
		Membership: goMembership(g.membership), Peers: goList(g.peers, g.peer_count, goPeerStatus), Failure: C.GoString(g.failure),
	}
}

func goPeerStatus(p *C.raftyard_peer_info) PeerStatus {
	return PeerStatus{
		Node: uint64(p.node), Replica: uint64(p.replica), MatchIndex: uint64(p.match_index),
		DownFor: goDuration(p.down_for_us), Reachable: bool(p.is_reachable), NeedsSnapshot: bool(p.needs_snapshot),
	}
}

func goNodeStatus(n *C.raftyard_node_info) NodeStatus {
	return NodeStatus{
		Peer: Peer{ID: uint64(n.id), Address: C.GoString(n.address), Zone: C.GoString(n.zone)}, State: NodeState(n.state),
		Release: C.GoString(n.release), Problem: C.GoString(n.problem),
		Alive: bool(n.is_alive), Down: bool(n.is_down), InMaintenance: bool(n.is_in_maintenance),
		Busy: bool(n.is_busy), CatchingUp: bool(n.is_catching_up),
	}
}

func goPartitionStatus(p *C.raftyard_partition_info) PartitionStatus {
	return PartitionStatus{
		Partition: goPartition(p.partition), Membership: goMembership(p.membership), Leader: uint64(p.leader),
		Bytes: uint64(p.bytes), Load: uint64(p.load), Measured: bool(p.is_measured), Merging: bool(p.is_merging),
		Problem: C.GoString(p.problem), NoSoundCopy: bool(p.has_no_sound_copy),
		Quarantined: goList(p.quarantined, p.quarantined_count, goQuarantinedReplica),
	}
}

func goQuarantinedReplica(q *C.raftyard_quarantine_info) QuarantinedReplica {
	return QuarantinedReplica{Node: uint64(q.node), Reason: QuarantineReason(q.reason), Error: C.GoString(q.error)}
}
