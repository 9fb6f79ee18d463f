//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"slices"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
)

var errNotMember = errors.New("this node is not a member; call ChangeMember on the leader")

// admission decides under which id an empty replica enters its raft, without any I/O. The replica must never take an
// id that another log has used, because it would vote without that log's entries. docs/internals/disks.md has the
// argument.
type admission struct {
	own raftReport
	// peers are the application's Peers, in ascending order.
	peers []uint64
	// reports has the replies of the other servers.
	reports map[uint64]raftReport
}

// entryPlan describes the replica to create.
type entryPlan struct {
	replica uint64
	// isLost is set if the leader must first replace the member with that id.
	isLost bool
	// founders has the initial members, unless the replica learns its members from the log.
	founders    []raftyard.Member
	firstLeader uint64
	known       knownLogs
}

func (a admission) server() uint64 { return layout.Server(a.own.Log) }

// decide returns an error if the replica must wait.
func (a admission) decide() (entryPlan, error) {
	if newest, exists := a.newest(); exists {
		return a.enter(newest)
	}
	return a.bootstrap()
}

// newest returns the report with the latest members.
func (a admission) newest() (newest raftReport, exists bool) {
	rank := func(peer raftReport) []uint64 {
		if peer.Leads {
			return []uint64{1, peer.Index, peer.Replica}
		}
		return []uint64{0, peer.Index, peer.Replica}
	}

	for _, peer := range a.reports {
		if len(peer.Members) > 0 && slices.Compare(rank(peer), rank(newest)) > 0 {
			newest = peer
		}
	}
	return newest, len(newest.Members) > 0
}

func (a admission) enter(newest raftReport) (entryPlan, error) {
	var own raftyard.Member
	for _, member := range newest.Members {
		if layout.Server(member.Node) == a.server() {
			own = member
		}
	}
	if own.Replica == 0 {
		return entryPlan{}, errNotMember
	}

	plan := entryPlan{replica: own.Replica, known: a.knownLogs(newest)}
	servers := serversOf(newest.Members)
	missing := a.lacking(servers, stateAbsent, stateWaiting, stateRunning)

	// A removed member may have stopped its replica, and stays listed until a leader dismisses it.
	staying := serversOf(slices.DeleteFunc(slices.Clone(newest.Members), isLeaving))
	awaited := a.lacking(staying, stateAbsent, stateWaiting, stateRunning)

	switch log := plan.known.logOf(own); {
	case log != 0:
		// This log itself rejects an id that it has used.
		plan.isLost = log != a.own.Log
	case own.Replica <= plan.known.Adopted:
		plan.isLost = true
	case own.Replica <= a.own.Highest || a.mayHaveForgotten(own.Replica):
		// Only the other members know whether they have relied on an earlier log.
		plan.isLost = len(missing) > 0
	case 2*len(awaited) >= len(staying) && !newest.Leads:
		return entryPlan{}, fmt.Errorf("the nodes %v do not respond, or have stopped the raft; start it there", awaited)
	}

	// No entry contains the initial members of a raft that has started empty.
	if newest.Index == 0 && plan.known.Adopted == 0 {
		plan.firstLeader = newest.FirstLeader
		plan.founders = slices.Clone(newest.Members)
		if layout.IsPlaceholder(own.Node) {
			for i, server := range servers {
				plan.founders[i].Node = layout.Placeholder(server)
			}
		}
	}
	return plan, nil
}

// knownLogs merges the bindings of all members that have replied.
func (a admission) knownLogs(newest raftReport) knownLogs {
	known := newest.knownLogs

	for _, member := range newest.Members {
		known.add(member.Replica, member.Node)

		if peer := a.reports[layout.Server(member.Node)]; peer.Replica == member.Replica {
			known.Adopted = max(known.Adopted, peer.Adopted)
			known.add(peer.Replica, peer.Log)
			for _, bound := range peer.Bound {
				known.add(bound.Replica, bound.Log)
			}
			for _, listed := range peer.Members {
				known.add(listed.Replica, listed.Node)
			}
		}
	}
	return known
}

// bootstrap starts a new raft, whose replica ids follow those of any deleted raft with the same id.
func (a admission) bootstrap() (entryPlan, error) {
	if !slices.Contains(a.peers, a.server()) {
		return entryPlan{}, errNotMember
	}

	var plan entryPlan
	highest := uint64(0)
	for _, server := range a.peers {
		highest = max(highest, a.reportOf(server).Highest)
		plan.firstLeader = max(plan.firstLeader, a.reportOf(server).FirstLeader)
	}

	harmless := []raftState{stateAbsent, stateWaiting}
	if highest == 0 && a.hasCompleteLedgers() {
		harmless = append(harmless, stateUnknown)
	}
	if nodes := a.lacking(a.peers, harmless...); len(nodes) > 0 {
		return entryPlan{}, fmt.Errorf("the nodes %v may have a stopped replica; call CreateRaft there", nodes)
	}
	if nodes := a.lacking(a.peers, stateWaiting); 2*len(nodes) >= len(a.peers) {
		return entryPlan{}, fmt.Errorf("a new raft needs a majority; call CreateRaft on the nodes %v", nodes)
	}

	for i, server := range a.peers {
		member := raftyard.Member{Node: layout.Placeholder(server), Replica: highest + uint64(i+1)}
		plan.founders = append(plan.founders, member)
		if server == a.server() {
			plan.replica = member.Replica
		}
	}
	if !slices.Contains(a.peers, plan.firstLeader) {
		plan.firstLeader = a.peers[a.own.Raft%uint64(len(a.peers))]
	}
	return plan, nil
}

func (a admission) reportOf(server uint64) raftReport {
	if server == a.server() {
		return a.own
	}
	return a.reports[server]
}

// lacking returns the servers that are in none of the states.
func (a admission) lacking(servers []uint64, states ...raftState) []uint64 {
	return slices.DeleteFunc(slices.Clone(servers), func(server uint64) bool {
		return slices.Contains(states, a.reportOf(server).State)
	})
}

// mayHaveForgotten reports whether this server may have used a replica id that its ledger lacks.
func (a admission) mayHaveForgotten(replica uint64) bool {
	isReinstalled := false
	isAddedSince := false

	for _, peer := range a.reports {
		isReinstalled = isReinstalled || peer.HasDoubts
		isAddedSince = isAddedSince || slices.Contains(peer.Added, addition{replica, a.own.Installation})
	}
	return a.own.IsForgetful || isReinstalled && !isAddedSince
}

func (a admission) hasCompleteLedgers() bool {
	for _, peer := range a.reports {
		if peer.HasDoubts || peer.IsForgetful {
			return false
		}
	}
	return !a.own.IsForgetful
}
