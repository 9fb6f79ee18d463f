//go:build cgo && linux

package raft

import (
	"cmp"
	"context"
	"slices"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
)

// tryToLead keeps trying for a while. In tiglabs/raft, a replica can campaign as soon as CreateRaft has returned.
func (r *replica) tryToLead() (any, error) {
	l := &r.leadership
	wish := &candidacy{l.victories.Load(), time.Now().Add(3 * r.host.config.electionTimeout())}

	if !r.leads() && l.candidacy.Swap(wish) == nil {
		go pursueLeadership(r)
	}
	return nil, nil
}

// candidacy is a pending TryToLeader. It ends with the next victory, so that it cannot undo a later call on another node.
type candidacy struct {
	victories uint64
	deadline  time.Time
}

func pursueLeadership(r *replica) {
	l := &r.leadership

	for delay := time.Millisecond; ; delay = min(2*delay, 100*time.Millisecond) {
		wish := l.candidacy.Load()
		isOver := l.victories.Load() != wish.victories || time.Now().After(wish.deadline) || askToLead(r)

		if isOver && l.candidacy.CompareAndSwap(wish, nil) || !pause(r.ctx, delay) {
			return
		}
	}
}

// askToLead returns false if the attempt should be repeated. A transfer is not repeated, because it delays commands.
func askToLead(r *replica) bool {
	status, err := r.status()
	isOwnVote := func(m raftyard.Member) bool { return m.Replica == status.Replica && votes(m) }

	switch {
	case status.Role == raftyard.RoleLeader:
		return true
	case err != nil || status.Role == raftyard.RoleCandidate || !slices.ContainsFunc(status.Membership.Members, isOwnVote):
		return false
	case status.Leader != NoLeader:
		reply, err := call(r.host, status.Leader, callHandOver, r.config.ID, 0)
		if err == nil && reply != replyNo || isAny(err, raftyard.ErrTimedOut, context.DeadlineExceeded) {
			return true
		}
	}

	// This fails until the last leader's lease has expired.
	r.group.Campaign(r.ctx)
	return false
}

// handOver transfers this replica's leadership.
func (r *replica) handOver(ctx context.Context, node uint64) error {
	err := retry(ctx, func() error { return r.group.TransferLeadership(ctx, node) })
	if err != nil {
		logger.Info("raft %d: the leadership was not transferred to node %d: %v", r.config.ID, node, err)
	}
	return err
}

// resign hands the leadership to the running voter with the longest log. It returns that node, or NoLeader.
func resign(r *replica, status raftyard.GroupStatus) uint64 {
	ctx, cancel := context.WithTimeout(r.ctx, 4*r.host.config.electionTimeout())
	defer cancel()

	peers := slices.Clone(status.Peers)
	slices.SortStableFunc(peers, func(a, b raftyard.PeerStatus) int { return cmp.Compare(b.MatchIndex, a.MatchIndex) })

	for _, peer := range peers {
		voter := raftyard.Member{Node: peer.Node, Replica: peer.Replica, Kind: raftyard.MemberVoter}
		if !isInContact(peer) || peer.NeedsSnapshot || !slices.Contains(status.Membership.Members, voter) {
			continue
		}

		if reply, _ := call(r.host, peer.Node, callProbe, status.Group, 0); reply == replyYes && r.handOver(ctx, peer.Node) == nil {
			return peer.Node
		}
	}
	return NoLeader
}
