//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"sync/atomic"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
	"raftyard/tiglabs/raft/proto"
)

// unknownTerm stands for a term that may be later than the announced term.
const unknownTerm = math.MaxUint64

// deletionPoll is how often a stopped replica that waits for ApplyMemberChange checks whether it is being deleted.
const deletionPoll = 100 * time.Millisecond

// machine presents a StateMachine as an engine. The library may open it several times, and then replays entries that
// the state machine already has.
type machine struct {
	raftyard.EngineDefaults
	replica *replica
	app     StateMachine
	tail    *tailFile
	// delivered is the last entry that was passed to the state machine, whose call may still be running.
	delivered atomic.Uint64
	applied   atomic.Uint64
	// durable is only what the application has vouched for, with Applied, Truncate or ApplySnapshot.
	durable atomic.Uint64
	// sending and receiving count the snapshots in progress.
	sending, receiving atomic.Int64
	// hasFailedTransfer is set if an error in a snapshot may have stopped the library's replica, which can continue.
	hasFailedTransfer atomic.Bool
	// isIncomplete is set while the state may be a part of a snapshot.
	isIncomplete atomic.Bool
	// replayEnd is the last index that CreateRaft replays, and is 0 afterwards. Until then, the application has no
	// handle for its raft, and expects only Apply and ApplyMemberChange.
	replayEnd atomic.Uint64
	// overtaken ends when the library offers an entry after replayEnd. That entry waits until replayed is closed.
	overtaken context.Context
	overtake  context.CancelFunc
	replayed  chan struct{}
	// term is the last term whose leader was announced before a command.
	term atomic.Uint64
	// owesSnapshot is set if the replica opens only after CreateRaft has returned. Only the lifecycle uses it.
	owesSnapshot bool
}

func (m *machine) reset(index uint64) {
	m.delivered.Store(index)
	m.applied.Store(index)
	m.durable.Store(index)
}

func (m *machine) Durable() (raftyard.Position, error) {
	return raftyard.Position{Index: m.durable.Load()}, nil
}

// Destroy keeps the application's data. The replica that replaces this one starts with an empty log.
func (m *machine) Destroy() error {
	m.durable.Store(0)
	return m.tail.remove()
}

func (m *machine) OnOpen(_ raftyard.Position, members *raftyard.Membership, _ uint64) error {
	m.replica.peers.setMembers(members)
	return nil
}

func (m *machine) Apply(commands []*raftyard.Command) error {
	defer m.replica.proposals.releaseTaken()

	for _, command := range commands {
		if command.Term != m.term.Load() {
			m.enterTerm(command.Position)
		}
		if err := m.deliver(command.Index, command.Data); err != nil {
			return markClosing(err)
		}
	}
	return nil
}

// enterTerm precedes the delivery of an entry. As in tiglabs/raft, every entry after the replay follows the call of
// HandleLeaderChange for its sender.
func (m *machine) enterTerm(next raftyard.Position) {
	if end := m.replayEnd.Load(); end > 0 {
		if next.Index <= end {
			return
		}

		m.overtake()
		select {
		case <-m.replayed:
		case <-m.replica.ctx.Done():
			return
		}
	}

	m.term.Store(next.Term)
	m.replica.leadership.awaitAnnouncement(m.replica, next.Term)
}

func (m *machine) endReplay() {
	m.replayEnd.Store(0)
	close(m.replayed)
}

func (m *machine) isReplaying() bool { return m.replayEnd.Load() > 0 }

func (m *machine) ApplyMembership(members *raftyard.Membership) error {
	m.enterTerm(raftyard.Position{Index: members.Index, Term: unknownTerm})
	m.replica.peers.setMembers(members)
	op, _ := decode(members.Context) // deliver reports an error.
	if op.change != nil && op.change.Type == proto.ConfAddNode && members.Index > m.delivered.Load() {
		// This member is new, because a repeated addition is a command. RemoveRaftForce may have left older details.
		m.replica.peers.describe(op.change.Peer)
	}
	return markClosing(m.deliver(members.Index, members.Context))
}

// markClosing prevents the library from logging an error for a call that a stopped replica has skipped. Such a call must
// fail, because the library would otherwise count its entry as applied, and would confirm reads that miss it. If the
// replica has stopped because of a fault, HandleFatalEvent or CreateRaft reports that fault.
func markClosing(err error) error {
	if errors.Is(err, ErrStopped) {
		return fmt.Errorf("%w: %w", raftyard.ErrStoreClosing, err)
	}
	return err
}

func (m *machine) deliver(index uint64, data []byte) error {
	if index <= m.delivered.Load() {
		return nil
	}
	op, err := decode(data)
	if m.isIncomplete.Load() {
		err = errors.New("ApplySnapshot has failed, and the state is unknown; reload it and call CreateRaft")
	}
	if err != nil {
		m.replica.stop(err)
		return err
	}
	value, result := any(nil), ErrStopped
	if future := m.replica.proposals.take(op); future != nil {
		defer func() { future.resolve(value, result) }()
	}
	if op.change == nil {
		value, result, err = m.guardEntry(index, op)
	} else {
		value, result, err = m.guardChange(index, op)
	}

	if err == nil && result != nil && index <= m.replayEnd.Load() {
		// No caller would learn that the state lacks this entry.
		err = fmt.Errorf("the state machine cannot replay entry %d: %w", index, result)
		m.replica.stop(err)
	}
	return err
}

// guardEntry returns the state machine's two results, and an error if the call was skipped or has panicked.
func (m *machine) guardEntry(index uint64, op operation) (value any, result, err error) {
	result = ErrStopped
	err = m.replica.guard(func() {
		m.delivered.Store(index)
		value, result = m.execute(index, op)
		raise(&m.applied, index)
	})
	return value, result, err
}

// guardChange is guardEntry, but abandons the call if the log is being deleted, because the library deletes a log only
// after its engine has returned. An application deletes a member while that member applies its own removal, and
// CubeFS's ApplyMemberChange can then block permanently.
func (m *machine) guardChange(index uint64, op operation) (any, error, error) {
	var value any
	var result error
	err := ErrStopped
	returned, finish := context.WithCancel(context.Background())
	go func() {
		defer finish()
		value, result, err = m.guardEntry(index, op)
	}()

	r := m.replica
	for pause(returned, deletionPoll) {
		if r.ctx.Err() != nil && r.disk.registry.slot(r.config.ID).isDeleting.Load() {
			return nil, ErrStopped, ErrStopped
		}
	}

	if err != nil {
		return nil, ErrStopped, err
	}
	return value, result, nil
}

func (m *machine) execute(index uint64, op operation) (any, error) {
	if len(op.command) > 0 {
		return m.app.Apply(op.command, index)
	}
	if op.change == nil {
		return nil, nil
	}
	r, kind, peer := m.replica, op.change.Type, op.change.Peer
	value, err := m.app.ApplyMemberChange(op.change, index)
	r.peers.record(kind, peer)
	if kind == proto.ConfRemoveNode && r.config.Monitor != nil && err == nil && !m.isReplaying() {
		r.config.Monitor.RemovePeer(r.config.ID, peer)
	}
	return value, err
}

// replayTail advances the state machine to the start of the log, if the tail file has the entries in between.
func (m *machine) replayTail() error {
	tail, err := m.tail.open(m.delivered.Load())
	if tail == nil {
		return err
	}
	defer tail.close()
	defer m.replica.proposals.releaseTaken()

	if err := tail.frames.eachEntry(m.deliver); err != nil {
		return err
	}
	m.reset(tail.last)
	return nil
}

func (m *machine) Snapshot() (raftyard.Source, error) {
	if m.isReplaying() {
		return raftyard.Source{}, raftyard.ErrDeclined
	}

	source := &snapshotSource{machine: m}
	m.sending.Add(1)
	if err := source.open(); err != nil {
		source.close()
		logger.Warn("raft %d: a snapshot is postponed: %v", m.replica.config.ID, err)
		return raftyard.Source{}, raftyard.ErrDeclined
	}
	return source.start(), nil
}

// Restore spools the stream, because ApplySnapshot destroys the live data and a transfer can be abandoned.
func (m *machine) Restore() (raftyard.Sink, error) {
	if m.isReplaying() {
		return raftyard.Sink{}, raftyard.ErrDeclined
	}

	var end streamEnd
	sink, err := m.replica.host.spool(m.replica.disk.home, func(stream io.Reader, at *raftyard.Install) error {
		err := installSnapshot(m, newFrameReader(stream), end, at)
		m.hasFailedTransfer.Store(err != nil)
		return markClosing(err)
	})
	if err != nil {
		logger.Warn("raft %d: a snapshot cannot be received: %v", m.replica.config.ID, err)
		return sink, raftyard.ErrDeclined
	}
	m.receiving.Add(1)
	sink.Writer = io.MultiWriter(spoolWriter{sink.Writer, m}, &end)
	closeSpool := sink.Close
	sink.Close = func() {
		closeSpool()
		m.receiving.Add(-1)
	}
	return sink, nil
}

// spoolWriter lets the replica continue after a snapshot did not fit on its disk. The state machine is still intact.
type spoolWriter struct {
	file    io.Writer
	machine *machine
}

func (w spoolWriter) Write(data []byte) (int, error) {
	count, err := w.file.Write(data)
	if err != nil {
		w.machine.hasFailedTransfer.Store(true)
	}
	return count, err
}
