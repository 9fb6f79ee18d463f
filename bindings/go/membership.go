package raftyard

// #include "bridge.h"
import "C"

import "unsafe"

// A Member is a replica of a group.
type Member struct {
	Node, Replica uint64
	Kind          MemberKind
}

// MemberKind states whether a member votes.
type MemberKind uint32

// The kinds of members.
const (
	// The member votes.
	MemberVoter MemberKind = C.RAFTYARD_MEMBER_VOTER
	// The member receives the log, but does not vote.
	MemberLearner MemberKind = C.RAFTYARD_MEMBER_LEARNER
	// The member is a learner that the leader promotes once it has caught up.
	MemberCatchingUp MemberKind = C.RAFTYARD_MEMBER_CATCHING_UP
	// The member votes only until the joint change in progress completes.
	MemberOutgoing MemberKind = C.RAFTYARD_MEMBER_OUTGOING
)

// Voters returns one voter on each node, for a [GroupConfig].
func Voters(nodes ...uint64) []Member {
	return convertAll(nodes, func(node uint64) Member { return Member{Node: node} })
}

// GroupConfig describes a new group. It must be the same on every member's node.
type GroupConfig struct {
	// Members has voters and learners. If all replica ids are 0, they are numbered from 1 in the order of the node ids.
	Members []Member
	// PreferredLeader is a node, or 0 to spread the leaders evenly.
	PreferredLeader uint64
}

// Membership has the members of a group. There are none while a new replica waits for its leader.
type Membership struct {
	Members []Member
	// Index is the index of the entry that contains this membership, or 0 for the initial members.
	Index uint64
	// HighestReplica is the highest replica id that the group has ever used.
	HighestReplica uint64
	// PreferredLeader is the node that was explicitly made the preferred leader, or 0.
	PreferredLeader uint64
	// Context was proposed with the change. It is empty except in callbacks that apply the change, and in log entries.
	Context []byte
	// Joint marks the first of the two entries that change several voters. Only the first entry has the context.
	Joint bool
}

// A MembershipChange has changes that take effect atomically.
type MembershipChange struct {
	Changes []Change
	// Context is passed to every replica with the new membership.
	Context []byte
	// ExpectedIndex, if set, makes the request fail with [ErrConflict] if the current membership has another index.
	ExpectedIndex *uint64
}

// A Change affects one member.
type Change struct {
	Kind ChangeKind
	Node uint64
	// Replica may be 0. A new member then gets the next unused id, and any other change applies to the member on Node.
	Replica uint64
}

// ChangeKind is the kind of a [Change].
type ChangeKind uint32

// The kinds of changes.
const (
	// Adds a learner that the leader promotes once it has caught up. This is the recommended way to add a voter.
	ChangeAddVoterWhenCaughtUp ChangeKind = C.RAFTYARD_CHANGE_ADD_VOTER_WHEN_CAUGHT_UP
	// Adds a member that votes at once, and can delay commits until it has caught up.
	ChangeAddVoter ChangeKind = C.RAFTYARD_CHANGE_ADD_VOTER
	// Adds a learner.
	ChangeAddLearner ChangeKind = C.RAFTYARD_CHANGE_ADD_LEARNER
	// Makes a learner a voter.
	ChangePromote ChangeKind = C.RAFTYARD_CHANGE_PROMOTE
	// Makes a voter a learner.
	ChangeDemote ChangeKind = C.RAFTYARD_CHANGE_DEMOTE
	// Removes a member permanently.
	ChangeRemove ChangeKind = C.RAFTYARD_CHANGE_REMOVE
	// Makes a voter the preferred leader.
	ChangePreferLeader ChangeKind = C.RAFTYARD_CHANGE_PREFER_LEADER
)

func cMembers(members []Member) *C.raftyard_member {
	return unsafe.SliceData(convertAll(members, func(m Member) C.raftyard_member {
		return C.raftyard_member{node: u64(m.Node), replica: u64(m.Replica), kind: C.uint32_t(m.Kind)}
	}))
}

func cChanges(changes []Change) *C.raftyard_change {
	return unsafe.SliceData(convertAll(changes, func(c Change) C.raftyard_change {
		return C.raftyard_change{kind: C.uint32_t(c.Kind), node: u64(c.Node), replica: u64(c.Replica)}
	}))
}

func goMembership(m *C.raftyard_membership) *Membership {
	if m == nil {
		return nil
	}
	members := goList(m.members, m.count, func(m C.raftyard_member) Member {
		return Member{Node: uint64(m.node), Replica: uint64(m.replica), Kind: MemberKind(m.kind)}
	})
	return &Membership{
		Members: members, Index: uint64(m.index), HighestReplica: uint64(m.highest_replica),
		PreferredLeader: uint64(m.preferred_leader), Context: goBytes(m.context), Joint: bool(m.is_joint),
	}
}
