//go:build cgo && linux

package raft

import (
	"errors"
	"math"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
)

// reopen returns once the state machine has the entries that the log knows to be committed.
func (o opening) reopen() error {
	tail, err := missingEmptySnapshot(&o.machine)
	switch {
	case err != nil:
		return err
	case tail != nil && o.config.Applied > 0:
		// The state machine may have data that the empty snapshot has erased.
		o.machine.owesSnapshot = true
		return nil
	case tail != nil:
		o.machine.reset(tail.after)
	}

	return o.replay()
}

// resume opens a replica that needs ApplySnapshot first. Like a leader's snapshot, that call comes a little after
// CreateRaft has returned, when the application has stored its handle.
func (o opening) resume() {
	if !o.machine.owesSnapshot || !pause(o.ctx, min(o.host.config.electionTimeout(), time.Second)) {
		return
	}

	err := repeatEmptySnapshot(&o.machine)
	if err == nil {
		err = o.replay()
	}
	if err != nil && o.host.ctx.Err() == nil {
		o.stop(err)
	}
}

func (o opening) replay() error {
	if err := o.machine.replayTail(); err != nil {
		return err
	}
	if err := o.restart(); err != nil && !isAny(err, raftyard.ErrNotReopened) {
		return err
	}
	o.isOpen.Store(true)

	commit := uint64(math.MaxUint64)
	return retry(o.ctx, func() error {
		status, err := o.status()
		commit = min(commit, status.CommitIndex, status.DurableIndex)
		if o.machine.isReplaying() {
			o.machine.replayEnd.Store(max(commit, 1))
		}

		switch {
		case status.Role == raftyard.RoleFailed && o.machine.hasFailedTransfer.Load():
		case status.Role == raftyard.RoleFailed:
			return errors.New(status.Failure)
		case status.AppliedIndex < commit:
			return raftyard.ErrNotReady
		}
		return err
	})
}

// restart tries Applied first, because the library accepts an index beyond the log after an interrupted snapshot.
func (o opening) restart() error {
	err := o.group.Restart(o.host.ctx)
	if !isAny(err, raftyard.ErrNotReopened) {
		return err
	}

	status, statusErr := fetch(o.ctx, o.group.Status)
	if statusErr != nil || o.config.Applied <= status.LastIndex {
		return err
	}

	o.rewind(status.CommitIndex)
	return o.group.Restart(o.host.ctx)
}

// rewind follows tiglabs/raft, in which the log prevails over an Applied beyond its end.
func (o opening) rewind(index uint64) {
	if o.config.Applied > index {
		logger.Warn("raft %d: Applied is %d, which is beyond the log; the state machine receives the entries after %d",
			o.config.ID, o.config.Applied, index)
		o.machine.reset(index)
	}
}
