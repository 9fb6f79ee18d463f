//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/logger"
)

// A replica with a MemoryStorage is blank if its state machine is empty, and its log cannot or must not fill that state
// machine. In tiglabs/raft, it would have an empty log. Here it keeps its log and its votes as long as its raft may
// have survived on a peer, and stays closed until it knows. Deleting a log is always safe for Raft, because the
// admission treats the next replica like one that has lost its disk.

// blankFate is what a blank replica does next.
type blankFate int

const (
	fateWait blankFate = iota
	// fateReopen continues as the same member, which the peers re-replicate if necessary.
	fateReopen
	// fateStartEmpty deletes the log.
	fateStartEmpty
)

// isBlank needs an existing group.
func (o opening) isBlank() (bool, error) {
	if o.dir != "" || o.config.Applied > 0 {
		return false, nil
	}

	status, statusErr := fetch(o.ctx, o.group.Status)
	first, firstErr := fetch(o.ctx, o.group.FirstIndex)
	tail, tailErr := o.machine.tail.read()

	isReplayable := first == 1
	if tail != nil {
		tail.close()
		needsNoState := tail.after == 0 || len(tail.peers) > 0
		isReplayable = isReplayable || needsNoState && tail.last+1 >= first
	}

	isBlank := o.isCleared || !isReplayable || status.LastIndex == 0
	return isBlank, errors.Join(statusErr, firstErr, tailErr)
}

// openBlank is open for a blank replica. Only a replica without peers knows its fate at once.
func (o opening) openBlank() (exists bool, err error) {
	o.survey.isBlank.Store(true)

	status, err := fetch(o.ctx, o.group.Group.Status)
	isPeer := func(server uint64) bool { return server != o.host.config.NodeID }
	if err != nil || slices.ContainsFunc(o.contactsOf(status), isPeer) {
		return true, err
	}
	return false, o.startEmpty()
}

func (o opening) contactsOf(status raftyard.GroupStatus) []uint64 {
	return append(o.survey.servers(), serversOf(status.Membership.Members)...)
}

// holdersOf returns the servers that must be empty before the log is deleted. The application's Peers may lack members
// that were added later, so they replace the log's members only if the application has asked for an empty log.
func (o opening) holdersOf(status raftyard.GroupStatus) []uint64 {
	servers := o.nodes()
	if o.isCleared {
		return servers
	}

	for _, member := range membersOfServers(status.Membership.Members) {
		if !isLeaving(member) && !o.peers.isAbandoned(member) && !slices.Contains(servers, member.Node) {
			servers = append(servers, member.Node)
		}
	}
	return servers
}

// settleBlank makes one attempt to reopen or delete the log. The replica stays blank if it returns a reason to wait.
func (o opening) settleBlank() (exists bool, reason, err error) {
	status, err := fetch(o.ctx, o.group.Group.Status)
	if err != nil {
		return true, nil, err
	}

	own := raftyard.Member{Node: o.host.config.NodeID, Replica: status.Replica}
	reports := o.survey.ask(o.contactsOf(status))
	if err := context.Cause(o.ctx); err != nil {
		return true, nil, err
	}

	switch fate, awaited := decideFate(own, o.holdersOf(status), reports); fate {
	case fateStartEmpty:
		return false, nil, o.startEmpty()
	case fateWait:
		return true, fmt.Errorf("the nodes %v may still have its data; call CreateRaft there, or call RemoveRaftForce "+
			"for those that are lost", awaited), nil
	}

	o.leadership.yields.Store(true)
	if err := o.reopen(); isAny(err, raftyard.ErrNotReopened) {
		return true, errors.New("its log was truncated, and no peer can send a snapshot; start the other nodes, or " +
			"clear the MemoryStorage on all nodes with ApplySnapshot to start empty"), nil
	} else if err != nil {
		return true, nil, err
	}

	o.survey.isBlank.Store(false)
	return true, nil, nil
}

// decideFate also returns the peers for which the replica waits. The reports are those of the other servers.
func decideFate(own raftyard.Member, peers []uint64, reports map[uint64]raftReport) (blankFate, []uint64) {
	isOwn := func(m raftyard.Member) bool { return m.Replica == own.Replica && layout.Server(m.Node) == own.Node }

	hasLeader := false
	for _, peer := range reports {
		if slices.ContainsFunc(peer.Members, isOwn) {
			return fateReopen, nil
		}
		hasLeader = hasLeader || peer.Leads
	}

	awaited := slices.DeleteFunc(slices.Clone(peers), func(server uint64) bool {
		peer := reports[server]
		// A server whose DataDir has failed does not know its replicas.
		hasNoReplica := peer.State == stateAbsent && !peer.IsForgetful
		isEmpty := peer.IsBlank || hasNoReplica || peer.State == stateWaiting
		return server == own.Node || isEmpty
	})

	// A leader that does not list this replica has removed it, or leads a raft that has started empty without it.
	if hasLeader || len(awaited) == 0 {
		return fateStartEmpty, nil
	}
	return fateWait, awaited
}

func (o opening) startEmpty() error {
	logger.Warn("raft %d: its MemoryStorage starts empty, because no replica can restore its earlier state", o.config.ID)

	o.isOpen.Store(false)
	if err := o.slot.delete(o.host.ctx); err != nil {
		return err
	}
	if err := errors.Join(o.slot.bind("", o.proposals.nonce|1), o.bindings.load()); err != nil {
		return err
	}

	o.machine.reset(0)
	o.survey.isWaiting.Store(true)
	o.survey.isBlank.Store(false)
	return nil
}
