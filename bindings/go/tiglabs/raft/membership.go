//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"slices"
	"sync"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
	"raftyard/tiglabs/raft/proto"
)

// membership proposes the membership changes of one replica.
type membership struct {
	replica          *replica
	changes, invites serial
	// abandoned has the replica ids that RemoveRaftForce has named.
	abandoned sync.Map
}

func (m *membership) request(change proto.ConfChange, future *Future) {
	r, data := m.replica, encodeChange(&change)
	r.proposals.register(data, future)
	m.changes.add(func() {
		r.proposals.fail(future, retry(r.ctx, func() error { return m.propose(change, data) }))
		m.dismiss()
	})
}

// propose sends a change that leaves the members as they are as a command, so that the state machines still see it.
func (m *membership) propose(change proto.ConfChange, data []byte) error {
	r, peer := m.replica, change.Peer
	status, err := r.status()
	if err != nil {
		return err
	}
	if status.Role == raftyard.RoleLeader && slices.ContainsFunc(status.Membership.Members, isLeaving) {
		m.dismiss()
		return raftyard.ErrInProgress
	}
	isMember := hasNode(status.Membership, peer.ID)
	namesOtherReplica := areDifferentReplicas(r.peers.peer(peer.ID), peer)
	switch {
	case change.Type == proto.ConfAddNode && !isMember:
		// A voter would count towards the majority at once, but the application may create it only after this change.
		r.host.addresses.update(peer.ID)
		return m.change(data, raftyard.Change{Kind: raftyard.ChangeAddVoterWhenCaughtUp, Node: peer.ID})
	case change.Type == proto.ConfRemoveNode && isMember && !namesOtherReplica:
		others := slices.DeleteFunc(status.Membership.Members, func(m raftyard.Member) bool { return m.Node == peer.ID })
		if len(others) > 0 && !slices.ContainsFunc(others, votes) {
			return ErrRetryLater
		}
		kind := raftyard.ChangeRemove
		if slices.ContainsFunc(status.Peers, func(p raftyard.PeerStatus) bool { return p.Node == peer.ID && isInContact(p) }) {
			// A removed member receives no entries, but its state machine expects this one.
			kind = raftyard.ChangeDemote
		}
		return m.change(data, raftyard.Change{Kind: kind, Node: peer.ID})
	}
	return r.proposals.propose(data)
}

func (m *membership) change(data []byte, changes ...raftyard.Change) error {
	_, err := m.replica.group.ChangeMembers(m.replica.ctx, raftyard.MembershipChange{Changes: changes, Context: data})
	return err
}

// dismiss removes a demoted member once it knows that its demotion is committed, or after an election timeout.
func (m *membership) dismiss() {
	r := m.replica
	status, err := r.status()
	if err != nil || status.Role != raftyard.RoleLeader {
		return
	}
	i := slices.IndexFunc(status.Membership.Members, isLeaving)
	if i < 0 {
		return
	}
	member := status.Membership.Members[i]
	call(r.host, member.Node, callAwaitCommit, status.Group, status.Membership.Index)
	if err := m.change(nil, raftyard.Change{Kind: raftyard.ChangeRemove, Node: member.Node, Replica: member.Replica}); err != nil {
		logger.Info("raft %d: the removal of node %d will be completed later: %v", status.Group, member.Node, err)
	}
}

// maintain does the periodic work of a leader, which includes the removals that an earlier leader has started.
func (m *membership) maintain(status raftyard.GroupStatus) {
	if m.changes.isIdle() && slices.ContainsFunc(status.Membership.Members, isLeaving) {
		m.changes.add(m.dismiss)
	}
	if m.invites.isIdle() {
		m.invite(status)
	}
}

// invite reconciles the replica ids of the leader's silent members, because the application knows only node ids. A
// node without the expected replica creates it. If a node has deleted that replica, its new replica takes the place.
func (m *membership) invite(status raftyard.GroupStatus) {
	for _, peer := range status.Peers {
		if peer := peer; isSilent(peer) && peer.Reachable && hasNode(status.Membership, peer.Node) {
			m.invites.add(func() {
				waiting, err := call(m.replica.host, peer.Node, callInvite, status.Group, peer.Replica)
				if waiting > peer.Replica {
					id := max(waiting, status.Membership.HighestReplica+1)
					err = m.change(nil, raftyard.Change{Kind: raftyard.ChangeRemove, Node: peer.Node, Replica: peer.Replica},
						raftyard.Change{Kind: raftyard.ChangeAddVoterWhenCaughtUp, Node: peer.Node, Replica: id})
				}
				if err != nil {
					logger.Info("raft %d: node %d will be invited again: %v", status.Group, peer.Node, err)
				}
			})
		}
	}
}

// force waits long enough for a lost leader to time out.
func (m *membership) force(node uint64) error {
	r := m.replica
	ctx, cancel := context.WithTimeoutCause(r.ctx, 8*r.host.config.electionTimeout(),
		errors.New("another node leads, or a change is in progress; call ChangeMember on the leader"))
	defer cancel()
	return retry(ctx, func() error {
		status, err := r.status()
		if err != nil || !hasNode(status.Membership, node) {
			return err
		}
		hasSurvivors := false
		for _, member := range status.Membership.Members {
			if member.Node == node {
				m.abandoned.Store(member.Replica, true)
			}
			if _, isLost := m.abandoned.Load(member.Replica); !isLost && member.Replica != status.Replica {
				hasSurvivors = hasSurvivors || !isLeaving(member)
			}
		}
		switch {
		case status.Role == raftyard.RoleLeader:
			err = m.change(nil, raftyard.Change{Kind: raftyard.ChangeRemove, Node: node})
		case node == r.host.config.NodeID || hasSurvivors:
			return errors.New("other members remain; call it on the leader, or for each of the other members")
		case status.Leader != NoLeader:
			return raftyard.ErrNotReady
		default:
			_, err = r.group.ForceMembership(ctx, nil)
		}
		if raftyard.IsRetryable(err) || raftyard.IsOutcomeUnknown(err) {
			return raftyard.ErrNotReady
		}
		return err
	})
}
