//go:build cgo && linux

package raft

import (
	"context"
	"slices"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
	"raftyard/tiglabs/raft/proto"
)

// membership turns the application's changes into the library's changes. Each step is an ordinary change of Raft.
//
// In tiglabs/raft, a new member votes as soon as the old members have committed its addition, and the application may
// create it much later. In the library, a new voter already counts for the entry that adds it. So a new member votes
// at once if the number of voters is even, because the majority then keeps its size. Otherwise it catches up first,
// which costs no availability: every majority with the newcomer includes a majority of an odd number of old voters.
// That holds for only one newcomer, so it gets its vote before the next addition or removal.
type membership struct {
	replica *replica
	// chores runs the steps for which no caller waits.
	chores, invites serial
}

// request keeps the order of changes and commands. The future resolves once the right members vote.
func (m *membership) request(change proto.ConfChange, future *Future) {
	r := m.replica
	data := encodeChange(&change)
	applied := newFuture()
	r.proposals.register(data, applied)

	completed := make(chan struct{})
	r.proposals.backlog.add(func() {
		defer close(completed)
		r.proposals.fail(data, m.execute(change, data))
	})

	go func() {
		value, err := applied.Response()
		<-completed
		future.resolve(value, err)
	}()
}

// serve executes the change with which the previous leader removes itself.
func (m *membership) serve(data []byte) error {
	op, err := decode(data)
	if err != nil || op.change == nil {
		return errEnvelope
	}

	m.replica.leadership.refresh(m.replica)
	return m.execute(*op.change, data)
}

func (m *membership) execute(change proto.ConfChange, data []byte) error {
	r := m.replica
	ctx, cancel := context.WithTimeoutCause(r.ctx, 8*r.host.config.electionTimeout(), ErrRetryLater)
	defer cancel()

	if err := retry(ctx, func() error { return m.propose(change, data) }); err != nil {
		return err
	}

	if status, err := r.status(); err == nil && status.Role == raftyard.RoleLeader {
		// After an error, the next chore repeats the promotion.
		m.promote(status)
		m.invite(status)
	}
	return nil
}

// propose sends a change that leaves the members as they are as a command, so that the state machines still see it.
func (m *membership) propose(change proto.ConfChange, data []byte) error {
	r := m.replica
	status, err := r.status()
	switch {
	case err != nil:
		return err
	case status.Role != raftyard.RoleLeader:
		return ErrNotLeader
	case m.hasChores(status):
		m.maintain(status)
		return raftyard.ErrInProgress
	}

	node := change.Peer.ID
	isMember := hasNode(status.Membership, node)
	isRemovable := isMember && len(status.Membership.Members) > 1 && !areDifferentReplicas(r.peers.peer(node), change.Peer)

	switch {
	case change.Type == proto.ConfAddNode && !isMember:
		return m.add(status, node, data)
	case change.Type == proto.ConfRemoveNode && isRemovable:
		return m.remove(status, node, data)
	}
	return r.proposals.propose(data)
}

func (m *membership) add(status raftyard.GroupStatus, node uint64, data []byte) error {
	if i := slices.IndexFunc(status.Membership.Members, isCatchingUp); i >= 0 {
		return m.promoteEarly(status, status.Membership.Members[i])
	}

	kind := raftyard.ChangeAddVoterWhenCaughtUp
	if countVoters(status.Membership.Members)%2 == 0 {
		kind = raftyard.ChangeAddVoter
	}

	return m.change(status, data, raftyard.Change{Kind: kind, Node: node})
}

// promoteEarly makes way for the next addition, and returns a transient error so that the caller repeats that addition.
// It waits for the larger majority, which tiglabs/raft needs for the addition too.
func (m *membership) promoteEarly(status raftyard.GroupStatus, member raftyard.Member) error {
	responding := 1
	for _, peer := range status.Peers {
		if peer.Reachable && !isSilent(peer) {
			responding++
		}
	}

	if 2*responding > len(status.Membership.Members) {
		if err := m.change(status, nil, changeOf(raftyard.ChangePromote, member)); err != nil {
			return err
		}
	}
	return raftyard.ErrInProgress
}

// prepareRemoval returns a transient error until a majority of the remaining voters is running. The removal could not
// commit without that majority, and the raft would lose its leader, which alone can promote a newcomer.
func (m *membership) prepareRemoval(status raftyard.GroupStatus, removed uint64) error {
	members := status.Membership.Members
	remaining := withoutNode(members, removed)

	running := members
	for _, down := range m.replica.downReplicas() {
		running = withoutNode(running, down.NodeID)
	}

	// Any member may fail during the removal, so the newcomer gets its vote first if no commit would wait for it.
	newcomer := slices.IndexFunc(remaining, isCatchingUp)
	if newcomer >= 0 && 2*countVoters(running) > countVoters(members)+1 {
		if err := m.change(status, nil, changeOf(raftyard.ChangePromote, remaining[newcomer])); err != nil {
			return err
		}
		return raftyard.ErrInProgress
	}

	if 2*countVoters(withoutNode(running, removed)) <= countVoters(remaining) {
		return raftyard.ErrInProgress
	}
	return nil
}

func withoutNode(members []raftyard.Member, node uint64) []raftyard.Member {
	isOnNode := func(member raftyard.Member) bool { return member.Node == node }
	others := slices.Clone(members)
	return slices.DeleteFunc(others, isOnNode)
}

func (m *membership) remove(status raftyard.GroupStatus, node uint64, data []byte) error {
	if err := m.prepareRemoval(status, node); err != nil {
		return err
	}
	if node == m.replica.host.config.NodeID {
		return m.leave(status, data)
	}

	kind := raftyard.ChangeRemove
	if slices.ContainsFunc(status.Peers, func(p raftyard.PeerStatus) bool { return p.Node == node && isInContact(p) }) {
		// A removed member receives no entries, but its state machine expects this one.
		kind = raftyard.ChangeDemote
	}

	return m.change(status, data, raftyard.Change{Kind: kind, Node: node})
}

// leave lets a successor remove this leader. If the leader committed its own removal, the others would learn of that
// only after an election timeout.
func (m *membership) leave(status raftyard.GroupStatus, data []byte) error {
	r := m.replica
	if countVoters(status.Membership.Members) == 1 {
		return raftyard.ErrNotReady
	}

	r.leadership.isDeparting.Store(true)
	defer offer(r.changed, struct{}{})
	defer r.leadership.isDeparting.Store(false)

	if successor := resign(r, status); successor == NoLeader {
		err := m.change(status, data, raftyard.Change{Kind: raftyard.ChangeDemote, Node: r.host.config.NodeID})
		if err != ErrNotLeader {
			return err
		}
	} else if reply, _ := call(r.host, successor, callChange, status.Group, 0, data...); reply == replyNo {
		return ErrNotLeader
	}

	return m.awaitOwnRemoval(data)
}

// awaitOwnRemoval returns nil once the change has reached this replica's state machine.
func (m *membership) awaitOwnRemoval(data []byte) error {
	r := m.replica
	ctx, cancel := context.WithTimeout(r.ctx, 4*r.host.config.electionTimeout())
	defer cancel()

	return retry(r.ctx, func() error {
		isApplying := r.describe().AppQueue > 0
		switch {
		case !r.proposals.isPending(data):
			return nil
		case isApplying || ctx.Err() == nil:
			return raftyard.ErrNotReady
		}
		return ErrNotLeader
	})
}

// change fails with a transient error if the members are no longer those of the status. It returns at the latest when
// this replica loses its leadership.
func (m *membership) change(status raftyard.GroupStatus, data []byte, changes ...raftyard.Change) error {
	r := m.replica
	current := r.leadership.current.Load()
	if current.term != status.Term || current.leader != r.host.config.NodeID {
		return raftyard.ErrNotReady
	}

	expected := status.Membership.Index
	_, err := r.group.ChangeMembers(current.ctx, raftyard.MembershipChange{Changes: changes, Context: data, ExpectedIndex: &expected})
	if err != nil && current.ctx.Err() != nil {
		return ErrNotLeader
	}

	if isAny(err, raftyard.ErrConflict) {
		if latest, err := r.status(); err == nil && latest.Membership.Index != expected {
			return raftyard.ErrInProgress
		}
	}
	return err
}

// hasChores reports whether a change is incomplete. An earlier leader may have started it.
func (m *membership) hasChores(status raftyard.GroupStatus) bool {
	if m.replica.peers.hasAbandoned() {
		return true
	}

	return status.Role == raftyard.RoleLeader &&
		(nextVoter(status.Membership.Members) != nil || slices.ContainsFunc(status.Membership.Members, isLeaving))
}

func (m *membership) maintain(status raftyard.GroupStatus) {
	// The second chore has not started yet, and will see the current state.
	if !m.hasChores(status) || m.chores.pending.Load() >= 2 {
		return
	}

	m.chores.add(func() {
		if err := m.takeStep(); err != nil && m.replica.ctx.Err() == nil {
			logger.Info("raft %d: a membership change will be completed later: %v", status.Group, err)
		}
	})
}

// takeStep makes one change. Applying that change wakes the lifecycle, which then starts the next step.
func (m *membership) takeStep() error {
	status, err := m.replica.status()
	if isAny(err, raftyard.ErrNoSuchGroup) || err == nil && len(status.Membership.Members) == 0 {
		m.replica.forcing.forwardToAll()
		return nil
	}
	if err != nil {
		return err
	}

	members := status.Membership.Members
	leaving := slices.IndexFunc(members, isLeaving)

	switch {
	case status.Role != raftyard.RoleLeader || m.replica.peers.hasAbandoned() && leaving < 0:
		return m.replica.forcing.takeStep(status)
	case nextVoter(members) != nil:
		return m.promote(status)
	case leaving >= 0:
		return m.dismiss(status, members[leaving])
	}
	return nil
}

func (m *membership) promote(status raftyard.GroupStatus) error {
	if member := nextVoter(status.Membership.Members); member != nil {
		return m.change(status, nil, changeOf(raftyard.ChangePromote, *member))
	}
	return nil
}

// dismiss removes a demoted member once it knows that its demotion is committed, or after an election timeout.
func (m *membership) dismiss(status raftyard.GroupStatus, member raftyard.Member) error {
	if wasForced, err := m.replica.forcing.restoreVoters(status); wasForced || err != nil {
		return err
	}

	call(m.replica.host, member.Node, callAwaitCommit, status.Group, status.Membership.Index)
	return m.change(status, nil, changeOf(raftyard.ChangeRemove, member))
}

// invite reconciles the replica ids of the leader's silent members, because the application knows only node ids. A
// node without the expected replica creates it. If a node has deleted that replica, its new replica takes the place.
func (m *membership) invite(status raftyard.GroupStatus) {
	if !m.invites.isIdle() {
		return
	}

	for _, peer := range status.Peers {
		if isSilent(peer) && hasNode(status.Membership, peer.Node) {
			m.invites.add(func() {
				waiting, err := call(m.replica.host, peer.Node, callInvite, status.Group, peer.Replica)
				if err != nil {
					return
				}

				if waiting > peer.Replica {
					id := max(waiting, status.Membership.HighestReplica+1)
					err = m.change(status, nil, raftyard.Change{Kind: raftyard.ChangeRemove, Node: peer.Node, Replica: peer.Replica},
						raftyard.Change{Kind: raftyard.ChangeAddVoterWhenCaughtUp, Node: peer.Node, Replica: id})
				}
				if err != nil {
					logger.Info("raft %d: node %d will be invited again: %v", status.Group, peer.Node, err)
				}
			})
		}
	}

	if status.Role != raftyard.RolePreCandidate || status.Membership.Index == 0 {
		return
	}

	// The election may need the vote of the newest member.
	for _, member := range status.Membership.Members {
		if member.Replica == status.Membership.HighestReplica && member.Replica != status.Replica {
			m.invites.add(func() { call(m.replica.host, member.Node, callInvite, status.Group, member.Replica) })
		}
	}
}

// nextVoter returns a new member whose vote would not enlarge the majority, or nil.
func nextVoter(members []raftyard.Member) *raftyard.Member {
	i := slices.IndexFunc(members, isCatchingUp)
	if i < 0 || countVoters(members)%2 != 0 {
		return nil
	}
	return &members[i]
}

func isCatchingUp(member raftyard.Member) bool { return member.Kind == raftyard.MemberCatchingUp }

func countVoters(members []raftyard.Member) (count int) {
	for _, member := range members {
		if votes(member) {
			count++
		}
	}
	return count
}

func changeOf(kind raftyard.ChangeKind, member raftyard.Member) raftyard.Change {
	return raftyard.Change{Kind: kind, Node: member.Node, Replica: member.Replica}
}
