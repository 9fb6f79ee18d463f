//go:build cgo && linux

package raft

import (
	"context"
	"encoding/binary"
	"time"

	"raftyard"
)

// A call between two servers is one of these bytes, the raft's id and an argument. The reply is a number. All numbers
// have 64 bits and are big-endian. A server replies 0 to a call that it does not know.
const (
	// callPing shows that the node is reachable.
	callPing byte = iota
	// callHandOver asks the leader to transfer its leadership to the caller.
	callHandOver
	// callInvite names the replica id that the leader expects on the node. The reply is the id of the node's replica
	// if that replica is empty and waits to be added.
	callInvite
	// callSweep makes the node check at once whether the raft's directory was deleted. The reply is a presence.
	callSweep
	// callAwaitCommit returns once the replica knows that an index is committed, or is not running.
	callAwaitCommit
)

const (
	presenceUnknown uint64 = iota
	presenceAbsent
	presenceRunning
)

func call(h *host, node uint64, kind byte, id, argument uint64) (uint64, error) {
	ctx, cancel := context.WithTimeout(h.ctx, h.config.electionTimeout())
	defer cancel()
	request := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte{kind}, id), argument)
	reply, err := h.node.Call(ctx, node, request)
	if len(reply) < 8 {
		return 0, err
	}
	return binary.BigEndian.Uint64(reply), err
}

func serveCall(h *host, from uint64, data []byte) []byte {
	reply := make([]byte, 8)
	if len(data) < 17 {
		return reply
	}
	kind, id, argument := data[0], binary.BigEndian.Uint64(data[1:]), binary.BigEndian.Uint64(data[9:])
	ctx, cancel := context.WithTimeout(h.ctx, h.config.electionTimeout())
	defer cancel()
	switch r := h.replica(id); {
	case kind == callSweep:
		if r == nil {
			h.registry.sweepNow(ctx, id)
		}
		binary.BigEndian.PutUint64(reply, presenceOf(h, id))
	case kind == callHandOver && r != nil:
		r.handOver(ctx, from)
	case kind == callAwaitCommit && r != nil:
		for r.ctx.Err() == nil && r.describe().Commit < argument && pause(ctx, 5*time.Millisecond) {
		}
	case kind == callInvite && r != nil:
		offer(r.invitations, argument)
		if status, err := r.status(); err == nil && status.LastIndex == 0 && len(status.Membership.Members) == 0 {
			binary.BigEndian.PutUint64(reply, status.Replica)
		}
	}
	return reply
}

func presenceOf(h *host, id uint64) uint64 {
	if r := h.replica(id); r != nil {
		if status, err := r.status(); err == nil && len(status.Membership.Members) > 0 {
			return presenceRunning
		}
	}
	if _, err := h.node.Group(id).Status(h.ctx); isAny(err, raftyard.ErrNoSuchGroup) {
		return presenceAbsent
	}
	return presenceUnknown
}
