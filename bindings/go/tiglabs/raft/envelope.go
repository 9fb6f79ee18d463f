//go:build cgo && linux

package raft

import (
	"encoding/binary"
	"errors"

	"raftyard"
	"raftyard/tiglabs/raft/proto"
)

// Every command and every membership context starts with an envelope: a proto.EntryType, the random number of the
// proposing replica, and its sequence number. A change continues with its PeerID and ConfChange.Encode. The numbers
// have 64 bits and are big-endian. A membership without a context is internal, and is not passed to the state machine.
const envelopeBytes = 17

var errEnvelope = errors.New("the log has an entry in an unknown format; run the same version on all nodes")

// operation is a decoded entry. It has neither a command nor a change if the state machine must not see the entry.
type operation struct {
	nonce, sequence uint64
	command         []byte
	change          *proto.ConfChange
}

func encodeCommand(command []byte) []byte {
	return append(make([]byte, envelopeBytes, envelopeBytes+len(command)), command...)
}

func encodeChange(change *proto.ConfChange) []byte {
	data := encodeCommand(binary.BigEndian.AppendUint64(nil, change.Peer.PeerID))
	data[0] = byte(proto.EntryConfChange)
	return append(data, change.Encode()...)
}

func stamp(data []byte, nonce, sequence uint64) {
	binary.BigEndian.PutUint64(data[1:], nonce)
	binary.BigEndian.PutUint64(data[9:], sequence)
}

func decode(data []byte) (op operation, err error) {
	if len(data) == 0 {
		return op, nil
	}
	if len(data) < envelopeBytes {
		return op, errEnvelope
	}
	op.nonce, op.sequence = binary.BigEndian.Uint64(data[1:]), binary.BigEndian.Uint64(data[9:])
	switch kind, body := proto.EntryType(data[0]), data[envelopeBytes:]; {
	case kind == proto.EntryNormal:
		op.command = body
	case kind == proto.EntryConfChange && len(body) > 8:
		op.change = &proto.ConfChange{}
		op.change.Decode(body[8:])
		op.change.Peer.PeerID = binary.BigEndian.Uint64(body)
	default:
		err = errEnvelope
	}
	return op, err
}

// payload returns the bytes of an entry that decode accepts.
func payload(entry raftyard.Entry) []byte {
	if entry.Membership != nil {
		return entry.Membership.Context
	}
	return entry.Command
}

// envelopeOf converts an entry of tiglabs/raft.
func envelopeOf(entry proto.Entry) []byte {
	if entry.Type != proto.EntryConfChange {
		return encodeCommand(entry.Data)
	}

	var change proto.ConfChange
	change.Decode(entry.Data)
	return encodeChange(&change)
}

// oldEntry reverses envelopeOf.
func oldEntry(index, term uint64, envelope []byte) (proto.Entry, error) {
	op, err := decode(envelope)
	entry := proto.Entry{Index: index, Term: term, Data: op.command}
	if op.change != nil {
		entry.Type = proto.EntryConfChange
		entry.Data = op.change.Encode()
	}
	return entry, err
}
