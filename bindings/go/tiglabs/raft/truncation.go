//go:build cgo && linux

package raft

import (
	"sync/atomic"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
)

// truncation serves Truncate in the background, so that Apply can call it.
type truncation struct {
	replica *replica
	// wanted is the highest requested index that no worker has taken yet.
	wanted  atomic.Uint64
	workers serial
}

func (t *truncation) request(index uint64) {
	r := t.replica
	raise(&t.wanted, min(index, max(r.appliedIndex(), r.machine.delivered.Load())))
	// The third worker has not started yet, and will see the new index.
	if t.workers.pending.Load() < 3 {
		t.workers.add(func() {
			index := t.wanted.Swap(0)
			err := retry(r.ctx, func() error { return t.compact(index) })
			if err != nil && r.ctx.Err() == nil && !isAny(err, raftyard.ErrCompacted, raftyard.ErrNoSuchGroup) {
				logger.Warn("raft %d: the log was not truncated: %v", r.config.ID, err)
			}
		})
	}
}

func (t *truncation) compact(index uint64) error {
	r, retained := t.replica, t.replica.host.config.RetainLogs
	status, err := r.status()
	if err != nil || status.LastIndex <= retained {
		return err
	}
	if index, err = t.lastCommand(min(index, status.LastIndex-retained)); err != nil {
		return err
	}
	if r.machine.sending.Load() > 0 {
		// The receiver of the snapshot needs the entries after it.
		return raftyard.ErrInProgress
	}
	raise(&r.machine.durable, index)
	if err := r.group.Compact(r.ctx, index); err != nil {
		return err
	}
	return r.machine.tail.removeUpTo(index)
}

// lastCommand finds the last entry up to index that Apply has received. A state machine may store only such indexes,
// and could not reopen if the log started after its index.
func (t *truncation) lastCommand(index uint64) (uint64, error) {
	for ; index > 0; index-- {
		entries, err := t.replica.readLog(index, index, 1)
		if err != nil {
			return 0, err
		}
		if op, err := decode(entries[0].Command); err != nil || len(op.command) > 0 {
			return index, err
		}
	}
	return 0, raftyard.ErrCompacted
}
