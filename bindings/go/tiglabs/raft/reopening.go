//go:build cgo && linux

package raft

import (
	"context"
	"fmt"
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

	// Once the group is open, a leader may raise its commit index.
	closed, err := fetch(o.ctx, o.group.Status)
	if err != nil {
		return err
	}
	commit := min(closed.CommitIndex, closed.DurableIndex)
	if o.machine.isReplaying() {
		o.machine.replayEnd.Store(max(commit, 1))
	}

	if err := o.restart(closed); err != nil && !isAny(err, raftyard.ErrNotReopened) {
		return err
	}
	o.isOpen.Store(true)

	return retry(o.ctx, func() error { return o.awaitReplay(commit) })
}

func (o opening) awaitReplay(commit uint64) error {
	status, err := o.status()
	switch {
	case err != nil, status.Role == raftyard.RoleFailed && o.machine.hasFailedTransfer.Load():
		return err
	case status.Role == raftyard.RoleFailed:
		return fmt.Errorf("%w: %s", raftyard.ErrNotReopened, status.Failure)
	}

	// The library may have discarded the log.
	commit = min(commit, status.CommitIndex, status.DurableIndex)
	if status.AppliedIndex >= commit {
		return nil
	}

	// The library counts no entry of a batch as applied while a later entry of that batch waits for CreateRaft.
	err = o.group.WaitApplied(o.machine.overtaken, commit)
	switch {
	case o.ctx.Err() != nil:
		return context.Cause(o.ctx)
	case err == nil || o.machine.overtaken.Err() != nil:
		raise(&o.machine.applied, commit)
		return nil
	case isAny(err, raftyard.ErrReplicaStopped):
		// The next status has the reason.
		return raftyard.ErrNotReady
	}
	return err
}

// restart tries Applied first, because the library accepts an index beyond the log after an interrupted snapshot.
func (o opening) restart(closed raftyard.GroupStatus) error {
	err := o.group.Restart(o.host.ctx)
	if !isAny(err, raftyard.ErrNotReopened) || o.config.Applied <= closed.LastIndex {
		return err
	}

	o.rewind(closed.CommitIndex)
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
