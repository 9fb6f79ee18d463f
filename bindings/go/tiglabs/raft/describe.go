//go:build cgo && linux

package raft

import (
	"sync"
	"time"

	"raftyard"
)

func (r *replica) describe() *Status {
	group, _ := r.status() // A replica that is still being created is an empty follower.
	applied := r.appliedIndex()
	commit := max(group.CommitIndex, applied)
	status := &Status{
		ID: r.config.ID, NodeID: r.host.config.NodeID, Leader: group.Leader, Term: group.Term, State: "StateFollower",
		Index: max(group.LastIndex, commit), Commit: commit, Applied: applied, Vote: group.Leader,
		PendQueue: r.proposals.count(), AppQueue: int(commit - applied),
		Stopped: r.ctx.Err() != nil, RestoringSnapshot: r.machine.receiving.Load() > 0,
	}

	switch {
	case group.Role == raftyard.RolePreCandidate && r.host.config.PreVote:
		status.State = "statePreCandidate"
	case group.Role == raftyard.RolePreCandidate, group.Role == raftyard.RoleCandidate:
		status.State = "StateCandidate"
		status.Vote = status.NodeID
	case group.Role == raftyard.RoleLeader:
		status.State = "StateLeader"
		status.Replicas = r.describeMembers(group, status)
	}
	return status
}

func (r *replica) describeMembers(group raftyard.GroupStatus, status *Status) map[uint64]*ReplicaStatus {
	// Applications recognise the leader's own entry by this state.
	own := describePeer(raftyard.PeerStatus{MatchIndex: status.Index, Reachable: true}, status.Commit)
	own.State = "ReplicaStateProbe"

	members := map[uint64]*ReplicaStatus{status.NodeID: own}
	for _, peer := range group.Peers {
		if hasNode(group.Membership, peer.Node) && !r.peers.isAbandoned(raftyard.Member{Node: peer.Node, Replica: peer.Replica}) {
			members[peer.Node] = describePeer(peer, status.Commit)
		}
	}
	return members
}

func describePeer(peer raftyard.PeerStatus, commit uint64) *ReplicaStatus {
	status := &ReplicaStatus{
		Match: peer.MatchIndex, Commit: min(peer.MatchIndex, commit), Next: peer.MatchIndex + 1,
		State: "ReplicaStateReplicate", Snapshoting: peer.NeedsSnapshot, Paused: peer.NeedsSnapshot || peer.DownFor > 0,
		Active: isInContact(peer), LastActive: time.Now().Add(-peer.DownFor),
	}

	if peer.NeedsSnapshot {
		status.State = "ReplicaStateSnapshot"
	} else if isSilent(peer) {
		status.State = "ReplicaStateProbe"
	}
	return status
}

// downReplicas asks the members, because the library notices a stopped replica only after the longest election
// timeout. Applications decide with this list whether they can afford to remove a member.
func (r *replica) downReplicas() (down []DownReplica) {
	members := r.describe().Replicas
	delete(members, r.host.config.NodeID)

	var probes sync.WaitGroup
	for node, member := range members {
		if !member.Active {
			continue
		}

		probes.Go(func() {
			reply, err := call(r.host, node, callProbe, r.config.ID, 0)
			member.Active = err == nil && reply != replyNo
		})
	}
	probes.Wait()

	for _, node := range r.nodes() {
		if member := members[node]; member != nil && !member.Active {
			down = append(down, DownReplica{node, int(time.Since(member.LastActive).Seconds())})
		}
	}
	return down
}
