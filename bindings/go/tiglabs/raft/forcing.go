//go:build cgo && linux

package raft

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
)

// abandonedName is the file in a raft's directory that has the pending forced removals, as peerTable.abandoned in JSON.
const abandonedName = "RAFTYARD.removed"

// anyReplica stands for a replica whose id this node does not know yet.
const anyReplica = math.MaxUint64

// forcing serves RemoveRaftForce. A named member is abandoned until the log no longer has it.
//
// While the raft can have a leader, that leader removes the member with an ordinary change. Otherwise, a survivor
// forces a new membership under the condition on which tiglabs/raft would elect it: a majority of the remaining
// members endorses it, and none of them has a newer log.
type forcing struct {
	replica *replica
	// mu guards the file and the endorsement.
	mu            sync.Mutex
	endorsed      uint64
	endorsedUntil time.Time
}

func (f *forcing) load() error {
	r := f.replica
	if r.dir == "" {
		return nil
	}

	var stored map[uint64]uint64
	err := readJSON(filepath.Join(r.dir, abandonedName), &stored)
	for node, replica := range stored {
		r.peers.abandon(node, replica)
	}
	return err
}

// request abandons the member on a node, unless its replica id is above highest. It returns the bound that applies.
func (f *forcing) request(node, highest uint64) uint64 {
	r := f.replica
	status, err := r.status()

	isGone := false
	if err == nil && len(status.Membership.Members) > 0 {
		highest = min(highest, status.Membership.HighestReplica)
		isGone = isRemoved(status, node, highest)
	}

	if r.peers.listAbandoned()[node] < highest && !isGone {
		f.record(node, highest)
		offer(r.changed, struct{}{})
	}
	return highest
}

// record stores a pending removal, or deletes it if highest is 0.
func (f *forcing) record(node, highest uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()

	r := f.replica
	if !r.peers.abandon(node, highest) || r.dir == "" || r.ctx.Err() != nil {
		return
	}

	var err error
	if r.peers.hasAbandoned() {
		err = writeJSON(filepath.Join(r.dir, abandonedName), r.peers.listAbandoned())
	} else {
		err = removeFiles(r.dir, abandonedName)
	}
	if err != nil {
		logger.Error("raft %d: the forced removal of node %d was not stored; check the members after a restart: %v", r.config.ID, node, err)
	}
}

func (f *forcing) takeStep(status raftyard.GroupStatus) error {
	r := f.replica
	members := status.Membership.Members
	if status.Role == raftyard.RoleFailed {
		return nil
	}

	for node, highest := range r.peers.listAbandoned() {
		if isRemoved(status, node, highest) {
			f.record(node, 0)
		}
	}

	i := slices.IndexFunc(members, r.peers.isAbandoned)
	switch {
	case !r.peers.hasAbandoned():
	case status.Leader == NoLeader:
		return f.recoverMajority(status)
	case status.Role != raftyard.RoleLeader:
		f.forward(status.Leader)
	case i >= 0 && members[i].Replica == status.Replica:
		resign(r, status)
	case i >= 0:
		return r.membership.change(status, nil, changeOf(raftyard.ChangeRemove, members[i]))
	}
	return nil
}

// forward passes the removals to the node that can execute them. The next step repeats a call that fails.
func (f *forcing) forward(to uint64) {
	r := f.replica
	for node, highest := range r.peers.listAbandoned() {
		bound, _ := call(r.host, to, callForce, r.config.ID, node, binary.BigEndian.AppendUint64(nil, highest)...)
		if highest == anyReplica && bound != replyUnknown {
			// The node may be added again later.
			f.record(node, bound)
		}
	}
}

// forwardToAll serves a replica that knows only the application's Peers.
func (f *forcing) forwardToAll() {
	for _, node := range f.replica.nodes() {
		if node != f.replica.host.config.NodeID {
			f.forward(node)
		}
	}
}

func (f *forcing) recoverMajority(status raftyard.GroupStatus) error {
	r := f.replica
	members := status.Membership.Members
	remaining := slices.DeleteFunc(slices.Clone(members), func(m raftyard.Member) bool { return isLeaving(m) || r.peers.isAbandoned(m) })
	own := slices.IndexFunc(remaining, func(m raftyard.Member) bool { return m.Replica == status.Replica })
	if own < 0 {
		return nil
	}

	last, err := r.group.LastPosition(r.ctx)
	if err != nil {
		return err
	}

	// The first round binds no member, so that a replica with an older log cannot block the right candidate.
	for _, kind := range []byte{callCompareLogs, callEndorse} {
		supporters, better := f.canvass(kind, remaining, last)
		switch {
		case better != NoLeader:
			f.forward(better)
			return nil
		case 2*len(supporters) <= len(remaining) || !slices.Contains(supporters, remaining[own]):
			return errors.New("no majority of the remaining members responds; start them, or remove them too")
		case 2*countVoters(supporters) > countVoters(members) && !slices.ContainsFunc(members, isOutgoing):
			// An ordinary election can succeed.
			return nil
		}
	}

	return f.takeOver(slices.Delete(remaining, own, own+1))
}

// canvass returns the members that support this replica, or a node that has a newer log or a leader.
func (f *forcing) canvass(kind byte, members []raftyard.Member, last raftyard.Position) (supporters []raftyard.Member, better uint64) {
	r := f.replica
	term := binary.BigEndian.AppendUint64(nil, last.Term)

	for _, member := range members {
		var reply uint64
		if member.Node == r.host.config.NodeID {
			reply = f.judge(kind, member.Node, last)
		} else {
			reply, _ = call(r.host, member.Node, kind, r.config.ID, last.Index, term...)
		}

		switch reply {
		case replyYes:
			supporters = append(supporters, member)
		case replyNo:
			return nil, member.Node
		}
	}
	return supporters, NoLeader
}

// judge replies to a candidate whose log ends at theirs. The lower node id wins among equal logs.
func (f *forcing) judge(kind byte, candidate uint64, theirs raftyard.Position) uint64 {
	r := f.replica
	status, statusErr := r.status()
	ours, err := r.group.LastPosition(r.ctx)
	if statusErr != nil || err != nil {
		return replyUnknown
	}

	order := slices.Compare([]uint64{ours.Term, ours.Index, candidate}, []uint64{theirs.Term, theirs.Index, r.host.config.NodeID})
	if order > 0 || status.Leader != NoLeader {
		return replyNo
	}
	if kind == callCompareLogs {
		return replyYes
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if f.endorsed != candidate && time.Now().Before(f.endorsedUntil) {
		return replyUnknown
	}

	// The candidate may wait one timeout for each member.
	f.endorsed = candidate
	f.endorsedUntil = time.Now().Add(time.Duration(len(r.nodes())+4) * r.host.config.electionTimeout())
	return replyYes
}

// takeOver holds back the commands while this replica is the only voter.
func (f *forcing) takeOver(others []raftyard.Member) error {
	r := f.replica
	defer r.proposals.hold()()

	if _, err := r.group.ForceMembership(r.ctx, others); err != nil {
		return err
	}

	_, err := fetch(r.ctx, func(context.Context) (bool, error) {
		status, err := r.status()
		if err != nil || status.Role != raftyard.RoleLeader {
			return false, err
		}
		return f.restoreVoters(status)
	})
	return err
}

// restoreVoters promotes the learners of a forced membership, which would otherwise count as removed members.
func (f *forcing) restoreVoters(status raftyard.GroupStatus) (wasForced bool, err error) {
	members := status.Membership.Members
	if len(members) == 1 || countVoters(members) > 1 {
		return false, nil
	}
	if wasForced, err := f.isForced(status.Membership.Index); !wasForced {
		return false, err
	}

	var changes []raftyard.Change
	for _, member := range members {
		if isLeaving(member) {
			changes = append(changes, changeOf(raftyard.ChangePromote, member))
		}
	}
	return true, f.replica.membership.change(status, nil, changes...)
}

// isForced recognises a forced membership by its entry, which has no context and is the first of its term.
func (f *forcing) isForced(index uint64) (bool, error) {
	r := f.replica
	first := r.firstIndex()
	if index < first {
		return false, nil
	}

	entries, err := r.readLog(index, index, 1)
	if err != nil || len(payload(entries[0])) > 0 {
		return false, err
	}
	if index == first {
		return true, nil
	}

	previous, err := r.readLog(index-1, index-1, 1)
	return err == nil && previous[0].Term < entries[0].Term, err
}

// isRemoved reports whether a forced removal has nothing left to do. The last member always remains.
func isRemoved(status raftyard.GroupStatus, node, highest uint64) bool {
	members := status.Membership.Members
	isNamed := func(m raftyard.Member) bool { return m.Node == node && m.Replica <= highest }

	return status.Membership.Index <= status.AppliedIndex && (len(members) == 1 || !slices.ContainsFunc(members, isNamed))
}

func isOutgoing(member raftyard.Member) bool { return member.Kind == raftyard.MemberOutgoing }
