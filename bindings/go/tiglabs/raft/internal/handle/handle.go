// Package handle implements storage.Storage for rafts whose entries are in the node's shared log.
package handle

import (
	"errors"
	"sync/atomic"

	"raftyard/tiglabs/raft/proto"
)

var (
	errShared    = errors.New("raft: the server manages the log; use its methods Submit, GetEntries and Truncate")
	errUnapplied = errors.New("raft: the entry has not been applied; pass an index up to AppliedIndex")
	errUnbound   = errors.New("raft: the log is not open; call CreateRaft with this storage first")
)

// State describes the log of a running raft.
type State struct {
	proto.HardState
	First, Last uint64
	Entries     func(first, end, bytesMax uint64) ([]*proto.Entry, bool, error)
}

// Log reads the log of a running raft, and rejects changes.
type Log struct {
	read      atomic.Pointer[func() (State, error)]
	isCleared atomic.Bool
}

// Bind connects the handle to a raft.
func Bind(log *Log, read func() (State, error)) {
	log.read.Store(&read)
	log.isCleared.Store(false)
}

// Clear asks the next CreateRaft for an empty log. It fails if the handle is connected to a raft.
func Clear(log *Log) error {
	if log.read.Load() != nil {
		return errShared
	}

	log.isCleared.Store(true)
	return nil
}

// IsCleared reports whether Clear was called since the last Bind.
func IsCleared(log *Log) bool { return log.isCleared.Load() }

func (l *Log) state() (State, error) {
	if read := l.read.Load(); read != nil {
		return (*read)()
	}
	return State{}, errUnbound
}

// InitialState returns the term and the commit index of the running raft.
func (l *Log) InitialState() (proto.HardState, error) {
	state, err := l.state()
	return state.HardState, err
}

// FirstIndex returns the first index that the running raft has not truncated.
func (l *Log) FirstIndex() (uint64, error) {
	state, err := l.state()
	return state.First, err
}

// LastIndex returns the index of the running raft's last entry.
func (l *Log) LastIndex() (uint64, error) {
	state, err := l.state()
	return state.Last, err
}

// Entries returns up to bytesMax bytes of the applied entries before end, but at least one entry if there is any.
func (l *Log) Entries(first, end, bytesMax uint64) (_ []*proto.Entry, isCompacted bool, _ error) {
	state, err := l.state()
	if err != nil {
		return nil, false, err
	}
	return state.Entries(first, end, bytesMax)
}

// Term returns the term of an applied entry.
func (l *Log) Term(index uint64) (_ uint64, isCompacted bool, _ error) {
	entries, isCompacted, err := l.Entries(index, index+1, 0)
	switch {
	case isCompacted || err != nil:
		return 0, isCompacted, err
	case len(entries) == 0:
		return 0, false, errUnapplied
	}
	return entries[0].Term, false, nil
}

// StoreEntries returns an error, because only the server writes the log.
func (*Log) StoreEntries([]*proto.Entry) error { return errShared }

// StoreHardState returns an error, because only the server writes the log.
func (*Log) StoreHardState(proto.HardState) error { return errShared }

// ApplySnapshot returns an error, because only the server writes the log.
func (*Log) ApplySnapshot(proto.SnapshotMeta) error { return errShared }

// Truncate returns an error. Use RaftServer.Truncate.
func (*Log) Truncate(uint64) error { return errShared }

// Close disconnects the handle from its raft.
func (l *Log) Close() { l.read.Store(nil) }
