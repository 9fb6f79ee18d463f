//go:build cgo && linux

package raft

import (
	"context"
	"encoding/binary"
	"time"

	"raftyard"
)

// A call between two servers is one of these bytes, the raft's id, an argument and an optional payload. The reply is a
// number. All numbers have 64 bits and are big-endian. A server replies 0 to a call that it does not know.
const (
	// callPing shows that the node is reachable. A leader of version 0.1.5 needs the reply for its IsLeader.
	callPing byte = iota
	// callHandOver asks the leader to transfer its leadership to the caller. A node that does not lead replies no.
	callHandOver
	// callInvite names the replica id that the leader expects on the node. The reply is the id of the node's replica
	// if that replica is empty and waits to be added.
	callInvite
	// This number is reserved, because earlier releases have used it.
	_
	// callAwaitCommit returns once the replica knows that an index is committed, or is not running.
	callAwaitCommit
	// callProbe asks whether the node runs the raft.
	callProbe
	// callChange asks the leader to execute the change in the payload, and replies whether it has succeeded.
	callChange
	// callForce passes on a forced removal. The argument is a node, and the payload is the highest affected replica id.
	// The reply is that id, or the highest id that the raft has used if that is lower.
	callForce
	// callCompareLogs asks whether the caller may recover the raft. Its log ends at the argument, in the payload's term.
	callCompareLogs
	// callEndorse is like callCompareLogs, but the node then endorses no other node for a while.
	callEndorse
)

const (
	replyUnknown uint64 = iota
	replyYes
	replyNo
)

func call(h *host, node uint64, kind byte, id, argument uint64, payload ...byte) (uint64, error) {
	ctx, cancel := context.WithTimeout(h.ctx, h.config.electionTimeout())
	defer cancel()
	request := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte{kind}, id), argument)
	reply, err := h.send(ctx, node, append(request, payload...))
	if len(reply) < 8 {
		return 0, err
	}
	return binary.BigEndian.Uint64(reply), err
}

func serveCall(h *host, from uint64, data []byte) []byte {
	if len(data) > 0 && data[0] == callAdoption {
		return serveAdoption(h, from, data[1:])
	}
	if len(data) > 0 && data[0] == callSurvey {
		return serveSurvey(h, from, data[1:])
	}

	reply := make([]byte, 8)
	if len(data) < 17 {
		return reply
	}
	kind, id, argument := data[0], binary.BigEndian.Uint64(data[1:]), binary.BigEndian.Uint64(data[9:])
	ctx, cancel := context.WithTimeout(h.ctx, h.config.electionTimeout())
	defer cancel()
	switch r := h.replica(id); {
	case kind == callHandOver:
		putAnswer(reply, r != nil && !isAny(r.handOver(ctx, from), raftyard.ErrNotLeader, raftyard.ErrNoLeader))
	case kind == callProbe:
		putAnswer(reply, r != nil)
	case kind == callChange:
		putAnswer(reply, r != nil && r.membership.serve(data[17:]) == nil)
	case kind == callForce && r != nil && len(data) >= 25:
		binary.BigEndian.PutUint64(reply, r.forcing.request(argument, binary.BigEndian.Uint64(data[17:])))
	case (kind == callCompareLogs || kind == callEndorse) && r != nil && len(data) >= 25:
		last := raftyard.Position{Index: argument, Term: binary.BigEndian.Uint64(data[17:])}
		binary.BigEndian.PutUint64(reply, r.forcing.judge(kind, from, last))
	case kind == callAwaitCommit && r != nil:
		for r.ctx.Err() == nil && r.describe().Commit < argument && pause(ctx, 5*time.Millisecond) {
		}
	case kind == callInvite && r != nil:
		offer(r.invitations, argument)
		if status, err := r.status(); err == nil && status.LastIndex == 0 && len(status.Membership.Members) == 0 {
			binary.BigEndian.PutUint64(reply, status.Replica)
		} else if r.survey.lost.Load() == argument {
			binary.BigEndian.PutUint64(reply, r.survey.wanted.Load())
		}
	}
	return reply
}

func putAnswer(reply []byte, isYes bool) {
	if isYes {
		binary.BigEndian.PutUint64(reply, replyYes)
	} else {
		binary.BigEndian.PutUint64(reply, replyNo)
	}
}
