// Package storage has the type of RaftConfig.Storage. The entries of all rafts are in one log in Config.DataDir.
package storage

import (
	"raftyard/tiglabs/raft/internal/handle"
	"raftyard/tiglabs/raft/proto"
)

// Storage identifies the log of one raft. CreateRaft accepts only a *wal.Storage or a *MemoryStorage.
type Storage interface {
	// These methods describe a running raft.
	FirstIndex() (uint64, error)
	LastIndex() (uint64, error)
	InitialState() (proto.HardState, error)
	Entries(first, end, bytesMax uint64) ([]*proto.Entry, bool, error)
	Term(uint64) (uint64, bool, error)

	// These methods return an error, because the server manages the log. MemoryStorage.ApplySnapshot has an exception.
	ApplySnapshot(proto.SnapshotMeta) error
	StoreEntries([]*proto.Entry) error
	StoreHardState(proto.HardState) error
	Truncate(uint64) error

	Close()
}

// MemoryStorage is the storage of a raft that has no directory. Despite the name, the raft's log is durable, because a
// replica that forgets its votes and entries can lose acknowledged commands.
//
// The raft starts empty if the state machines of all members are empty, and all their logs were truncated or cleared.
type MemoryStorage struct{ handle.Log }

// ApplySnapshot clears the log if the index is 0 and CreateRaft has not been called yet. The replica still keeps its
// log if one of its Peers has the raft's data. Any other call returns an error.
func (s *MemoryStorage) ApplySnapshot(meta proto.SnapshotMeta) error {
	if meta.Index > 0 {
		return s.Log.ApplySnapshot(meta)
	}
	return handle.Clear(&s.Log)
}

// NewMemoryStorage is DefaultMemoryStorage, and ignores its arguments. Call RaftServer.Truncate to bound the log.
func NewMemoryStorage(_ interface{ AppliedIndex(uint64) uint64 }, _, _ uint64) *MemoryStorage {
	return DefaultMemoryStorage()
}

// DefaultMemoryStorage returns the storage for one raft.
func DefaultMemoryStorage() *MemoryStorage { return &MemoryStorage{} }
