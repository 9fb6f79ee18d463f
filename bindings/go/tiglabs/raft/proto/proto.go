// Package proto has the values that a state machine exchanges with its raft.
package proto

import (
	"encoding/binary"
	"fmt"
)

// ConfChangeType selects what a ConfChange does.
type ConfChangeType byte

// The kinds of membership change.
const (
	ConfAddNode ConfChangeType = iota
	ConfRemoveNode
	ConfUpdateNode
)

// EntryType distinguishes commands from membership changes.
type EntryType byte

// The kinds of log entry.
const (
	EntryNormal EntryType = iota
	EntryConfChange
)

// PeerType is a label for the application. Peers of both types vote and apply commands.
type PeerType byte

// The labels of a peer.
const (
	PeerNormal PeerType = iota
	PeerArbiter
)

// Peer is a member of a raft.
type Peer struct {
	Type PeerType
	// Priority breaks ties in elections. Values above 254 are treated as 254.
	Priority uint16
	// ID is the id of the member's node.
	ID uint64
	// PeerID is the application's id for the replica, and may be 0.
	PeerID uint64
}

// ConfChange is a membership change, with data of the application in Context.
type ConfChange struct {
	Type    ConfChangeType
	Peer    Peer
	Context []byte
}

// Entry is a log entry. The Data of an EntryConfChange is an encoded ConfChange.
type Entry struct {
	Type        EntryType
	Term, Index uint64
	Data        []byte
}

// HardState is the election state and the commit index of a replica.
type HardState struct{ Term, Commit, Vote uint64 }

// SnapshotMeta is the position of a snapshot, and the members at that position.
type SnapshotMeta struct {
	Index, Term uint64
	Peers       []Peer
}

// SnapIterator yields the blocks of a snapshot, and then io.EOF. The receiver gets the sender's non-empty blocks with
// their boundaries intact. A sender may return its last block together with io.EOF.
type SnapIterator interface {
	Next() ([]byte, error)
}

// Snapshot is the state of a state machine after the entry at ApplyIndex, which need not be the last applied entry.
type Snapshot interface {
	SnapIterator
	ApplyIndex() uint64
	Close()
}

// IsEmpty reports whether all fields are zero.
func (s *HardState) IsEmpty() bool { return *s == HardState{} }

// Encode returns the change as the Data of an Entry. That format has no field for PeerID.
func (c *ConfChange) Encode() []byte {
	data := binary.BigEndian.AppendUint16([]byte{byte(c.Type), byte(c.Peer.Type)}, c.Peer.Priority)
	return append(binary.BigEndian.AppendUint64(data, c.Peer.ID), c.Context...)
}

// Decode reverses Encode. Data that is too short yields the zero value, whose Peer.ID is invalid.
func (c *ConfChange) Decode(data []byte) {
	*c = ConfChange{}
	if len(data) >= 12 {
		priority, node := binary.BigEndian.Uint16(data[2:]), binary.BigEndian.Uint64(data[4:])
		peer := Peer{Type: PeerType(data[1]), Priority: priority, ID: node}
		*c = ConfChange{ConfChangeType(data[0]), peer, append([]byte(nil), data[12:]...)}
	}
}

func (c *ConfChange) String() string { return fmt.Sprintf(`{"type":%q,%s}`, c.Type, c.Peer) }

func (p Peer) String() string {
	return fmt.Sprintf(`"nodeID":"%d","peerID":"%d","priority":"%d","type":%q`, p.ID, p.PeerID, p.Priority, p.Type)
}

func (t ConfChangeType) String() string {
	return name(t, "ConfAddNode", "ConfRemoveNode", "ConfUpdateNode")
}

func (t EntryType) String() string { return name(t, "EntryNormal", "EntryConfChange") }

func (t PeerType) String() string { return name(t, "PeerNormal", "PeerArbiter") }

func name[T ~byte](value T, names ...string) string {
	if int(value) >= len(names) {
		return "unknown"
	}
	return names[value]
}
