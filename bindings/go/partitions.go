package raftyard

// #include "bridge.h"
import "C"

import "bytes"

// A Range has the keys from Start up to, but excluding, End. End is nil in the last range, which has no upper bound.
type Range struct {
	Start, End []byte
}

// Contains reports whether key is in the range.
func (r Range) Contains(key []byte) bool {
	return bytes.Compare(key, r.Start) >= 0 && (r.End == nil || bytes.Compare(key, r.End) < 0)
}

// PrefixRange returns the range of all keys that start with prefix.
func PrefixRange(prefix []byte) Range {
	for last := len(prefix) - 1; last >= 0; last-- {
		if prefix[last] != 0xff {
			return Range{Start: prefix, End: append(bytes.Clone(prefix[:last]), prefix[last]+1)}
		}
	}
	return Range{Start: prefix}
}

// Direction is the order in which a scan visits the keys of its range.
type Direction int

// The directions of a scan.
const (
	// Forward visits the lowest key first.
	Forward Direction = iota
	// Backward visits the highest key first.
	Backward
)

// A Partition is one version of a partition. Its first key never changes.
type Partition struct {
	Group uint64
	// Generation is higher in the newer of two partitions whose ranges overlap.
	Generation uint64
	Range      Range
}

// A Request is a command or a query. It must not read or write any key outside the Range of its partition.
type Request struct {
	Partition
	// Key is the key by which the request was routed.
	Key  []byte
	Data []byte
	// Position is the position of a command. The commands for one key are ordered by their generation and then by their
	// index, even across splits and merges. A query sees at least the commands up to its position.
	Position Position
	// Unchecked is set for a command that was proposed while a node may have run release 0.1.5. Other replicas may have
	// applied that command with that release's rules, so [ErrStoreBadCommand] then stops the replica.
	Unchecked bool
	// Full is set while the partition's stores are running out of space. All replicas see the same value for a command,
	// and it is false for a query. Reject a command that adds data with [ErrStorePartitionFull].
	Full bool
}

// A Record is part of Raftyard's description of the partitions. Keep the records apart from your own keys.
type Record struct {
	// Key has 1 to 32 bytes.
	Key   []byte
	Value []byte
	// Deleted means that the record must be deleted instead of written.
	Deleted bool
}

// A PartitionEvent is a change of a partition on this node. Group is always set, and Kind names the other fields.
type PartitionEvent struct {
	Kind                    PartitionEventKind
	Group, Absorbed, Leader uint64
	Partition, Right        Partition
	Position                Position
}

// PartitionEventKind is the kind of a [PartitionEvent]. Ignore kinds that you do not know.
type PartitionEventKind uint32

// The kinds of partition events.
const (
	// A partition was split at Position into Partition and the new partition Right.
	PartitionSplit PartitionEventKind = C.RAFTYARD_PARTITION_SPLIT
	// Partition has absorbed its right neighbour Absorbed at Position.
	PartitionMerged PartitionEventKind = C.RAFTYARD_PARTITION_MERGED
	// A snapshot or a backup has replaced the data of Partition with the data at Position.
	PartitionReplaced PartitionEventKind = C.RAFTYARD_PARTITION_REPLACED
	// This node's copy of Partition was deleted.
	PartitionRemoved PartitionEventKind = C.RAFTYARD_PARTITION_REMOVED
	// The leader of Group is probably on the node Leader, or is unknown if that is 0.
	PartitionLeaderChanged PartitionEventKind = C.RAFTYARD_PARTITION_LEADER_CHANGED
)

// goRange needs an arena that is not nil, so that only an absent end is nil.
func goRange(r *C.raftyard_range, memory *arena) Range {
	keys := Range{Start: memory.copy(r.start)}
	if r.has_end {
		keys.End = memory.copy(r.end)
	}
	return keys
}

func goPartition(p *C.raftyard_partition) Partition {
	if p == nil {
		return Partition{}
	}
	return Partition{uint64(p.group), uint64(p.generation), goRange(&p._range, &arena{})}
}

// goRequest overwrites *buffer, and replaces it if it is nil or too small.
func goRequest(r *C.raftyard_request, buffer *[]byte) Request {
	if size := int(r.key.size + r.data.size + r._range.start.size + r._range.end.size); *buffer == nil || cap(*buffer) < size {
		*buffer = make([]byte, 0, size)
	}
	memory := arena(*buffer)
	partition := Partition{uint64(r.group), uint64(r.generation), goRange(&r._range, &memory)}
	return Request{
		Partition: partition, Key: memory.copy(r.key), Data: memory.copy(r.data),
		Position: goPosition(r.position), Unchecked: !bool(r.is_checked), Full: bool(r.is_full),
	}
}

func goRecord(r C.raftyard_record) Record {
	memory := make(arena, 0, r.key.size+r.value.size)
	return Record{Key: memory.copy(r.key), Value: memory.copy(r.value), Deleted: bool(r.is_deleted)}
}

func goPartitionEvent(e *C.raftyard_partition_event) PartitionEvent {
	return PartitionEvent{
		Kind: PartitionEventKind(e.kind), Group: uint64(e.group), Absorbed: uint64(e.absorbed), Leader: uint64(e.leader),
		Partition: goPartition(e.partition), Right: goPartition(e.right), Position: goPosition(e.position),
	}
}
