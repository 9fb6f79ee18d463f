package raftyard

// #include "bridge.h"
import "C"

// A StoredLog reads the log of a stopped node, and never changes it. No node can start on the directory until you call
// Close, which must not overlap with other calls.
type StoredLog struct {
	handle *C.raftyard_stored_log
}

// A StoredGroup is the state of a replica in a [StoredLog].
type StoredGroup struct {
	// Base is the position before the first entry.
	Base Position
	// CommitIndex is a lower bound, so later entries may be committed too.
	CommitIndex     uint64
	LastIndex, Term uint64
}

// OpenStoredLog reads the directory that was a node's [Config.Dir]. It fails with [ErrInUse] while the node runs.
func OpenStoredLog(dir string) (*StoredLog, error) {
	var handle *C.raftyard_stored_log
	if err := check(func() C.raftyard_code { return C.raftyard_stored_log_open(cString(dir), &handle) }, dir); err != nil {
		return nil, err
	}
	return &StoredLog{handle}, nil
}

// Group returns the state of a group's replica. It fails with [ErrDataLost] if the replica may have lost records.
func (l *StoredLog) Group(id uint64) (StoredGroup, error) {
	var state C.raftyard_stored_group
	err := check(func() C.raftyard_code { return C.raftyard_stored_log_group(l.handle, u64(id), &state) })

	return StoredGroup{
		Base: goPosition(state.base), CommitIndex: uint64(state.commit_index),
		LastIndex: uint64(state.last_index), Term: uint64(state.term),
	}, err
}

// Entries returns about 1 MiB of a group's entries from first onwards, including uncommitted entries.
func (l *StoredLog) Entries(id, first uint64) ([]Entry, error) {
	var result *C.raftyard_result
	err := check(func() C.raftyard_code { return C.raftyard_stored_log_entries(l.handle, u64(id), u64(first), &result) })
	defer C.raftyard_result_free(result)

	return asEntries.outcome(result, err)
}

// Close unlocks the directory.
func (l *StoredLog) Close() {
	C.raftyard_stored_log_free(l.handle)
	l.handle = nil
}
