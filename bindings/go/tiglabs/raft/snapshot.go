//go:build cgo && linux

package raft

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
	"raftyard/tiglabs/raft/proto"
)

const (
	chunkBytes = 256 * KB
	// chunksAheadMax is the number of chunks that a sender reads in advance.
	chunksAheadMax = 8
	// chunkWaitMax is how long the sender's commands wait for a chunk.
	chunkWaitMax = 5 * time.Millisecond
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
	stopped := r.exclusion.tryRun(r, func() {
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

// start reads the snapshot on a separate goroutine, so that a slow Next does not delay Apply.
func (s *snapshotSource) start() raftyard.Source {
	r := s.machine.replica
	ctx, cancel := context.WithCancel(r.ctx)
	chunks := make(chan []byte, chunksAheadMax)
	done := r.host.delayStop()

	go func() {
		defer done()
		defer s.close()

		for s.produce != nil && ctx.Err() == nil {
			select {
			case chunks <- s.nextChunk(ctx):
			case <-ctx.Done():
			}
		}

		// An incomplete stream must never end normally.
		if ctx.Err() == nil {
			close(chunks)
		}
		<-ctx.Done()
	}()
	return raftyard.Source{Reader: &chunkReader{chunks: chunks}, Close: cancel}
}

// nextChunk reports an error to the receiver, because the library would stop this replica for it.
func (s *snapshotSource) nextChunk(ctx context.Context) []byte {
	start := time.Now()

	for s.buffer.Len() < chunkBytes && s.produce != nil && ctx.Err() == nil && time.Since(start) < time.Second {
		if err := s.produce(); err != nil {
			logger.Warn("raft %d: a snapshot cannot be read, and will be taken again: %v", s.machine.replica.config.ID, err)
			s.add(frame{kind: frameAbort})
			s.produce = nil
		}
	}

	defer s.buffer.Reset()
	return bytes.Clone(s.buffer.Bytes())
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
		s.add(frame{frameEntry, entry.Index, withTerm(payload(entry), entry.Term)})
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

type chunkReader struct {
	chunks <-chan []byte
	rest   []byte
}

func (c *chunkReader) Read(buffer []byte) (int, error) {
	if len(c.rest) == 0 {
		select {
		case chunk, isOpen := <-c.chunks:
			if !isOpen {
				return 0, io.EOF
			}
			c.rest = chunk
		case <-time.After(chunkWaitMax):
			return 0, raftyard.ErrDeclined
		}
	}

	count := copy(buffer, c.rest)
	c.rest = c.rest[count:]
	return count, nil
}

// streamEnd keeps the last bytes of a transfer, which show whether the snapshot is complete and has blocks.
type streamEnd []byte

func (e *streamEnd) Write(data []byte) (int, error) {
	const kept = 64

	*e = append(*e, data[max(len(data)-kept, 0):]...)
	*e = (*e)[max(len(*e)-kept, 0):]
	return len(data), nil
}

// has reports whether the stream ends with empty frames of these kinds.
func (e streamEnd) has(kinds ...byte) bool {
	var suffix []byte
	for _, kind := range kinds {
		suffix = frame{kind: kind}.appendTo(suffix)
	}
	return bytes.HasSuffix(e, suffix)
}

// installSnapshot stores the entries first, so that the replica can reopen at any index from the snapshot's onwards.
func installSnapshot(m *machine, frames frameReader, end streamEnd, at *raftyard.Install) error {
	if !end.has(frameEnd) {
		return errors.New("the sender could not read its snapshot, and will try again")
	}
	m.enterTerm(raftyard.Position{Index: at.Position.Index, Term: unknownTerm})

	start, err := frames.next(frameStart)
	if err != nil {
		return err
	}
	var peers []proto.Peer
	if err := json.Unmarshal(start.data, &peers); err != nil {
		return err
	}
	r, last := m.replica, at.Position.Index
	if !end.has(frameEnd, frameEnd) {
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
	stopped := r.exclusion.run(r, func() { err = m.app.ApplySnapshot(r.peers.list(), blocks) })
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

// missingEmptySnapshot returns the closed tail file if the state machine could not store the index of its last
// snapshot, because that snapshot had no blocks. A newer snapshot would be empty too, and would skip more commands.
func missingEmptySnapshot(m *machine) (*openTail, error) {
	tail, err := m.tail.read()
	if tail == nil {
		return nil, err
	}

	if tail.close(); len(tail.peers) == 0 || m.delivered.Load() >= tail.after {
		return nil, nil
	}
	return tail, nil
}

func repeatEmptySnapshot(m *machine) error {
	tail, err := missingEmptySnapshot(m)
	if tail == nil {
		return err
	}

	var peers []proto.Peer
	if err := json.Unmarshal(tail.peers, &peers); err != nil {
		return err
	}
	stopped := m.replica.exclusion.run(m.replica, func() { err = m.app.ApplySnapshot(peers, &blockIterator{err: io.EOF}) })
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
