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

var (
	asStatus     = resultsAs(func(r *C.raftyard_result) GroupStatus { return goGroupStatus(*r.groups) })
	asStatuses   = resultsAs(func(r *C.raftyard_result) []GroupStatus { return goList(r.groups, r.count, goGroupStatus) })
	asComparison = resultsAs(func(r *C.raftyard_result) Comparison { return goComparison(r.comparison) })
)

func goComparison(c *C.raftyard_comparison) Comparison {
	return Comparison{goIDs(c.differing, c.differing_count), goIDs(c.unverified, c.unverified_count)}
}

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
