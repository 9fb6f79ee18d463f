//go:build cgo && linux

package raft

import (
	"cmp"
	"context"
	"slices"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
)

// group is the library's group with the application's NodeIDs. The library itself lists each member on the id of its
// log, or on a placeholder.
type group struct {
	raftyard.Group
	replica *replica
}

func (g group) Status(ctx context.Context) (raftyard.GroupStatus, error) {
	status, err := g.Group.Status(ctx)
	return statusOfServers(status), err
}

// Adopt lists all members on placeholders, so that every replica starts with the same members.
func (g group) Adopt(ctx context.Context, config raftyard.GroupConfig, at raftyard.Position) error {
	if err := g.replica.bindings.replace(knownLogs{Adopted: uint64(len(config.Members))}); err != nil {
		return err
	}

	config.Members = slices.Clone(config.Members)
	slices.SortFunc(config.Members, func(a, b raftyard.Member) int { return cmp.Compare(a.Node, b.Node) })
	for i := range config.Members {
		config.Members[i].Replica = uint64(i + 1)
		config.Members[i].Node = layout.Placeholder(config.Members[i].Node)
		g.replica.disk.addresses.addMember(config.Members[i].Node)
	}
	return g.Group.Adopt(ctx, config, at)
}

func (g group) TransferLeadership(ctx context.Context, to uint64) error {
	status, err := g.Group.Status(ctx)
	if err != nil {
		return err
	}

	resume := g.replica.leadership.lease.suspend()
	defer resume()

	return g.Group.TransferLeadership(ctx, logOf(status, to, 0))
}

func (g group) ForceMembership(ctx context.Context, learners []raftyard.Member) (uint64, error) {
	status, err := g.Group.Status(ctx)
	if err != nil {
		return 0, err
	}

	learners = slices.Clone(learners)
	for i, learner := range learners {
		learners[i].Node = logOf(status, learner.Node, learner.Replica)
	}
	return g.Group.ForceMembership(ctx, learners)
}

func (g group) ChangeMembers(ctx context.Context, request raftyard.MembershipChange) (uint64, error) {
	status, err := g.Group.Status(ctx)
	if err != nil {
		return 0, err
	}

	var added *addition
	request.Changes = slices.Clone(request.Changes)
	for i, change := range request.Changes {
		switch change.Kind {
		case raftyard.ChangeAddVoter, raftyard.ChangeAddVoterWhenCaughtUp, raftyard.ChangeAddLearner:
			request.Changes[i], added = g.locate(status, change)
		default:
			request.Changes[i].Node = logOf(status, change.Node, change.Replica)
		}
	}

	index, err := g.Group.ChangeMembers(ctx, request)
	if err == nil && added != nil {
		g.replica.bindings.added.Store(added)
		offer(g.replica.changed, struct{}{})
	}

	if isAny(err, raftyard.ErrConflict) {
		// A member may have been bound since the status was read.
		if latest, err := g.Group.Status(ctx); err == nil && len(unboundServers(latest)) < len(unboundServers(status)) {
			return 0, raftyard.ErrInProgress
		}
	}
	return index, err
}

// locate chooses the log and the replica id of a new member. A request may add only one member.
func (g group) locate(status raftyard.GroupStatus, change raftyard.Change) (raftyard.Change, *addition) {
	r := g.replica
	server := change.Node
	peer := r.survey.ask([]uint64{server})[server]

	change.Node = layout.Placeholder(server)
	if peer.State == stateWaiting {
		change.Node = peer.Log
	}
	change.Replica = max(change.Replica, peer.Highest+1, status.Membership.HighestReplica+1)
	r.disk.addresses.addMember(change.Node)

	if peer.State == stateUnknown || !layout.IsPlaceholder(change.Node) {
		return change, nil
	}
	return change, &addition{change.Replica, peer.Installation}
}

// logOf returns the id on which a server's replica is listed. The replica 0 stands for the server's newest replica.
func logOf(status raftyard.GroupStatus, server, replica uint64) uint64 {
	log := server
	for _, member := range status.Membership.Members {
		if layout.Server(member.Node) == server && (replica == 0 || member.Replica == replica) {
			log = member.Node
		}
	}
	return log
}

func statusOfServers(status raftyard.GroupStatus) raftyard.GroupStatus {
	status.Leader = layout.Server(status.Leader)
	status.PreferredLeader = layout.Server(status.PreferredLeader)

	status.Peers = slices.Clone(status.Peers)
	for i, peer := range status.Peers {
		status.Peers[i].Node = layout.Server(peer.Node)
	}

	if status.Membership != nil {
		membership := *status.Membership
		membership.Members = membersOfServers(membership.Members)
		membership.PreferredLeader = layout.Server(membership.PreferredLeader)
		status.Membership = &membership
	}
	return status
}

func membersOfServers(members []raftyard.Member) []raftyard.Member {
	members = slices.Clone(members)
	for i, member := range members {
		members[i].Node = layout.Server(member.Node)
	}
	return members
}

func serversOf(members []raftyard.Member) (servers []uint64) {
	for _, member := range members {
		servers = append(servers, layout.Server(member.Node))
	}
	return servers
}

func unboundServers(status raftyard.GroupStatus) (servers []uint64) {
	for _, member := range status.Membership.Members {
		if layout.IsPlaceholder(member.Node) {
			servers = append(servers, layout.Server(member.Node))
		}
	}
	return servers
}
