//go:build cgo && linux

package raft

import (
	"fmt"
	"slices"

	"raftyard"
	"raftyard/tiglabs/raft/internal/oldlog"
	"raftyard/tiglabs/raft/logger"
	"raftyard/tiglabs/raft/proto"
)

// opening connects a replica to its log, which it reopens, adopts or prepares to create.
type opening struct {
	*replica
	slot *slot
}

// open returns false if the group must still be created. It uses the host's context for requests that change the group,
// so that none of them outlives the slot's lock.
func (o opening) open() (exists bool, err error) {
	exists, adopts, err := o.claim()
	if err != nil {
		return false, err
	}
	o.host.attached.Store(o.config.ID, o.replica)
	for _, node := range o.nodes() {
		o.host.addresses.update(node)
	}
	priority := min(o.peers.peer(o.host.config.NodeID).Priority, 254)
	switch err = o.group.SetOption("election_priority", fmt.Sprint(priority)); {
	case err != nil:
		return false, err
	case exists:
		return true, o.reopen()
	case adopts:
		return o.adopt()
	}
	o.rewind(0)
	return false, nil
}

// claim checks the directory against the log. A directory without a marker asks for an empty log.
func (o opening) claim() (exists, adopts bool, err error) {
	exists, matches, err := o.slot.check(o.ctx, o.dir)
	if err != nil {
		return false, false, err
	}
	if exists && matches {
		return true, false, o.slot.bind(o.dir, o.slot.Token)
	}
	var segments []string
	if o.dir != "" {
		segments, err = oldlog.Segments(o.dir)
	}
	switch adopts = len(segments) > 0; {
	case err != nil:
	case adopts && (exists || o.slot.WasDeleted):
		err = fmt.Errorf("%s has log files of tiglabs/raft, but this node has already run the raft; if you have "+
			"restored all nodes from a backup, start each with an empty DataDir; otherwise, delete the directory and "+
			"the state machine's data", o.dir)
	case adopts && !o.host.config.AdoptLogs:
		err = fmt.Errorf("%s has log files of tiglabs/raft; to continue from them, stop all old nodes and set "+
			"Config.AdoptLogs or RAFTYARD_ADOPT_LOGS=1", o.dir)
	case exists:
		err = o.slot.delete(o.host.ctx)
	default:
		err = o.slot.tail.remove()
	}
	if err != nil {
		return false, false, err
	}
	if matches {
		return false, adopts, o.slot.bind(o.dir, o.slot.Token)
	}
	return false, adopts, o.slot.bind(o.dir, o.proposals.nonce|1)
}

// adopt continues after the last command of the old log. The tail file gets the commands after Applied, so the replicas
// need not have flushed the same index.
func (o opening) adopt() (exists bool, err error) {
	var end raftyard.Position
	nodes := o.nodes()
	err = o.slot.tail.write(o.config.Applied, nil, func(visit entryVisitor) (_ uint64, err error) {
		end.Index, end.Term, err = oldlog.Read(o.dir, o.config.Applied, func(entry proto.Entry) error {
			if entry.Type == proto.EntryNormal {
				return visit(entry.Index, encodeCommand(entry.Data))
			}
			var change proto.ConfChange
			if change.Decode(entry.Data); change.Type != proto.ConfUpdateNode {
				nodes = slices.DeleteFunc(nodes, func(node uint64) bool { return node == change.Peer.ID })
			}
			if change.Type == proto.ConfAddNode {
				nodes = append(nodes, change.Peer.ID)
			}
			return visit(entry.Index, encodeChange(&change))
		})
		if err == nil && o.config.Applied > end.Index {
			err = fmt.Errorf("entry %d is empty; pass %d as Applied, the index of the last command", o.config.Applied, end.Index)
		}
		return end.Index, err
	})
	if err != nil {
		return false, fmt.Errorf("the log in %s cannot be adopted: %w", o.dir, err)
	}
	if err := o.machine.replayTail(); err != nil || end.Index == 0 {
		return false, err
	}
	for _, node := range nodes {
		o.host.addresses.update(node)
	}
	config := raftyard.GroupConfig{Members: raftyard.Voters(nodes...)}
	logger.Info("raft %d: adopting %s at index %d and term %d", o.config.ID, o.dir, end.Index, end.Term)
	return true, retry(o.ctx, func() error { return o.group.Adopt(o.host.ctx, config, end) })
}
