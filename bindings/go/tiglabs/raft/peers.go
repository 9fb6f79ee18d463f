//go:build cgo && linux

package raft

import (
	"maps"
	"slices"
	"sync"

	"raftyard"
	"raftyard/tiglabs/raft/proto"
)

// peerTable has the applied members, and the fields of each Peer that the library does not store.
type peerTable struct {
	mu      sync.Mutex
	members []raftyard.Member
	details map[uint64]proto.Peer
	// abandoned maps the node of each pending forced removal to the highest replica id that the removal affects.
	abandoned map[uint64]uint64
}

func newPeerTable(peers []proto.Peer) *peerTable {
	table := &peerTable{details: map[uint64]proto.Peer{}, abandoned: map[uint64]uint64{}}
	table.describe(peers...)
	for node := range table.details {
		table.members = append(table.members, raftyard.Member{Node: node})
	}
	return table
}

func (t *peerTable) describe(peers ...proto.Peer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, peer := range peers {
		t.details[peer.ID] = peer
	}
}

// record updates the details for an applied change. Adding a member again does not replace its details.
func (t *peerTable) record(kind proto.ConfChangeType, peer proto.Peer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch current, isKnown := t.details[peer.ID]; {
	case kind == proto.ConfAddNode && !isKnown, kind == proto.ConfUpdateNode:
		t.details[peer.ID] = peer
	case kind == proto.ConfRemoveNode && !areDifferentReplicas(current, peer):
		delete(t.details, peer.ID)
	}
}

// setMembers ignores the empty membership of a replica that is joining.
func (t *peerTable) setMembers(membership *raftyard.Membership) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if membership != nil && len(membership.Members) > 0 {
		t.members = membersOfServers(membership.Members)
	}
}

func (t *peerTable) peer(node uint64) proto.Peer {
	t.mu.Lock()
	defer t.mu.Unlock()
	peer := t.details[node]
	peer.ID = node
	return peer
}

func (t *peerTable) list() (peers []proto.Peer) {
	for _, node := range t.nodes() {
		peers = append(peers, t.peer(node))
	}
	return peers
}

func (t *peerTable) nodes() []uint64 {
	return t.where(func(m raftyard.Member) bool { return !isLeaving(m) && !t.isAbandonedLocked(m) })
}

func (t *peerTable) voters() []uint64 { return t.where(votes) }

func (t *peerTable) where(matches func(raftyard.Member) bool) (nodes []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, member := range t.members {
		if matches(member) {
			nodes = append(nodes, member.Node)
		}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// abandon records a forced removal, or forgets it if highest is 0. It returns whether the table has changed.
func (t *peerTable) abandon(node, highest uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	previous := t.abandoned[node]
	if highest == 0 {
		delete(t.abandoned, node)
	} else {
		t.abandoned[node] = highest
	}
	return previous != highest
}

func (t *peerTable) listAbandoned() map[uint64]uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.abandoned)
}

func (t *peerTable) hasAbandoned() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.abandoned) > 0
}

func (t *peerTable) isAbandoned(member raftyard.Member) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.isAbandonedLocked(member)
}

func (t *peerTable) isAbandonedLocked(member raftyard.Member) bool {
	highest, isNamed := t.abandoned[member.Node]
	return isNamed && member.Replica <= highest
}

// firstLeader returns the requested node if it is a member, or else the member with the highest priority above 0.
func (t *peerTable) firstLeader(requested uint64) uint64 {
	var best proto.Peer
	for _, peer := range t.list() {
		if peer.ID == requested {
			return requested
		}
		if peer.Priority > best.Priority {
			best = peer
		}
	}
	return best.ID
}

// areDifferentReplicas compares two peers of one node. A PeerID of 0 matches every replica.
func areDifferentReplicas(a, b proto.Peer) bool {
	return a.PeerID != 0 && b.PeerID != 0 && a.PeerID != b.PeerID
}

func votes(member raftyard.Member) bool {
	return member.Kind == raftyard.MemberVoter || member.Kind == raftyard.MemberOutgoing
}

// isLeaving reports whether the application has removed the member. The only other plain learners are the
// survivors in a forced membership, until forcing.restoreVoters promotes them.
func isLeaving(member raftyard.Member) bool { return member.Kind == raftyard.MemberLearner }

func hasNode(membership *raftyard.Membership, node uint64) bool {
	return slices.ContainsFunc(membership.Members, func(m raftyard.Member) bool { return m.Node == node && !isLeaving(m) })
}
