//go:build cgo && linux

package raft

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"raftyard"
	"raftyard/tiglabs/raft/proto"
)

// snapshotSource streams a frameStart, a list of entries and a list of blocks. The library needs the state at the
// applied index, but the application's snapshot may be older, so the entries cover the difference.
type snapshotSource struct {
	machine  *machine
	snapshot proto.Snapshot
	tail     *openTail
	// The entries after sent, up to last, remain to be sent.
	sent, last uint64
	// produce adds frames to the buffer. It is nil after the last frame.
	produce func() error
	buffer  bytes.Buffer
}

func (s *snapshotSource) open() (err error) {
	m, r := s.machine, s.machine.replica
	if m.isIncomplete.Load() {
		return ErrSnapping
	}
	stopped := r.guard(func() {
		var snapshot proto.Snapshot
		if snapshot, err = m.app.Snapshot(); err == nil {
			s.sent, s.snapshot = snapshot.ApplyIndex(), snapshot
		}
	})
	if err = errors.Join(stopped, err); err != nil {
		return err
	}
	if s.tail, err = m.tail.open(s.sent); err != nil {
		return err
	}
	covered := s.sent
	if s.last, s.produce = m.delivered.Load(), s.produceEntries; s.tail != nil {
		covered, s.produce = s.tail.last, s.produceTail
	}
	if first := r.firstIndex(); covered < s.last && covered+1 < first {
		return fmt.Errorf("its ApplyIndex is %d, but the log starts at %d; return a newer snapshot", s.sent, first)
	}
	peers, err := json.Marshal(r.peers.list())
	s.add(frame{frameStart, s.sent, peers})
	return err
}

func (s *snapshotSource) Read(chunk []byte) (int, error) {
	for s.buffer.Len() < len(chunk) && s.produce != nil {
		if err := s.produce(); err != nil {
			s.machine.hasFailedTransfer.Store(true)
			return 0, fmt.Errorf("the snapshot cannot be read: %v", err)
		}
	}
	return s.buffer.Read(chunk)
}

func (s *snapshotSource) add(f frame) { s.buffer.Write(f.appendTo(s.buffer.AvailableBuffer())) }

func (s *snapshotSource) produceTail() error {
	entry, err := s.tail.frames.next(frameEntry)
	if err == io.EOF {
		s.sent, s.produce = s.tail.last, s.produceEntries
		return nil
	}
	if entry.index > s.sent {
		s.add(entry)
	}
	return err
}

func (s *snapshotSource) produceEntries() error {
	if s.sent >= s.last {
		s.add(frame{kind: frameEnd})
		s.produce = s.produceBlock
		return nil
	}
	entries, err := s.machine.replica.readLog(s.sent+1, s.last, MB)
	for _, entry := range entries {
		s.add(frame{frameEntry, entry.Index, payload(entry)})
		s.sent = entry.Index
	}
	return err
}

func (s *snapshotSource) produceBlock() (err error) {
	var block []byte
	if stopped := s.machine.replica.guard(func() { block, err = s.snapshot.Next() }); stopped != nil {
		return stopped
	}
	if len(block) > 0 {
		s.add(frame{kind: frameBlock, data: block})
	}
	if err == io.EOF {
		s.add(frame{kind: frameEnd})
		s.produce, err = nil, nil
	}
	return err
}

func (s *snapshotSource) close() {
	s.machine.sending.Add(-1)
	if s.tail != nil {
		s.tail.close()
	}
	if s.snapshot != nil {
		s.machine.replica.contain(s.snapshot.Close)
	}
}

// installSnapshot stores the entries first, so that the replica can reopen at any index from the snapshot's onwards.
func installSnapshot(m *machine, frames frameReader, at *raftyard.Install) error {
	start, err := frames.next(frameStart)
	if err != nil {
		return err
	}
	var peers []proto.Peer
	if err := json.Unmarshal(start.data, &peers); err != nil {
		return err
	}
	r, last := m.replica, at.Position.Index
	if !frames.hasEmptyLists() {
		start.data = nil
	}
	err = m.tail.write(start.index, start.data, func(visit entryVisitor) (uint64, error) {
		return last, frames.eachEntry(func(index uint64, data []byte) error {
			if index > last {
				return nil // The sender was replaying its log. This entry will arrive in the log.
			}
			return visit(index, data)
		})
	})
	if err != nil {
		return err
	}
	r.peers.describe(peers...)
	r.peers.setMembers(at.Membership)
	m.isIncomplete.Store(true)
	blocks := &blockIterator{frames: frames}
	stopped := r.guard(func() { err = m.app.ApplySnapshot(r.peers.list(), blocks) })
	if blocks.err != io.EOF && err == nil {
		err = blocks.err
	}
	if err = errors.Join(stopped, err); err != nil {
		return err
	}
	m.isIncomplete.Store(false)
	m.reset(start.index)
	m.durable.Store(last)
	if err = m.replayTail(); err != nil {
		r.stop(err)
	}
	return err
}

// repeatEmptySnapshot advances a state machine that could not store the index of its last snapshot, because that
// snapshot had no blocks. A newer snapshot would be empty too, and would skip the commands in between.
func repeatEmptySnapshot(m *machine) error {
	tail, err := m.tail.read()
	if tail == nil {
		return err
	}
	if tail.close(); len(tail.peers) == 0 || m.delivered.Load() >= tail.after {
		return nil
	}
	var peers []proto.Peer
	if err := json.Unmarshal(tail.peers, &peers); err != nil {
		return err
	}
	stopped := m.replica.guard(func() { err = m.app.ApplySnapshot(peers, &blockIterator{err: io.EOF}) })
	if err = errors.Join(stopped, err); err == nil {
		m.reset(tail.after)
	}
	return err
}

type blockIterator struct {
	frames frameReader
	err    error
}

func (b *blockIterator) Next() ([]byte, error) {
	if b.err == nil {
		var block frame
		if block, b.err = b.frames.next(frameBlock); b.err == nil {
			return block.data, nil
		}
	}
	return nil, b.err
}
