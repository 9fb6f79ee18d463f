package pebblestore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"raftyard"
)

const (
	// A snapshot is a sorted list of pairs. A pair has two lengths of four bytes, its key and its value.
	pairHeaderBytes = 8
	// A snapshot up to this size is installed as a batch. Each ingestion costs several fsyncs and a flush.
	smallSnapshotBytesMax = 1 << 20
)

// A snapshotReader reads a large snapshot on one thread. Pebble allocates its cache with malloc, and glibc keeps freed
// memory per thread, so each thread that reads could otherwise grow the process by the size of the cache.
type snapshotReader struct {
	pairs     *cursor
	unread    bytes.Buffer
	readBytes int
	// thread is nil while the snapshot may still be small.
	thread *thread
}

func (r *snapshotReader) Read(chunk []byte) (count int, err error) {
	if r.thread != nil {
		r.thread.run(func() { count, err = r.read(chunk) })
		return count, err
	}

	count, err = r.read(chunk)
	r.readBytes += count
	if err == nil && r.readBytes > smallSnapshotBytesMax {
		r.thread = startThread()
	}
	return count, err
}

func (r *snapshotReader) read(chunk []byte) (int, error) {
	for r.unread.Len() < len(chunk) {
		if !r.pairs.advance() {
			// A failed read must not look like the end of the snapshot.
			if err := r.pairs.close(); err != nil {
				return 0, err
			}
			break
		}

		r.unread.Write(appendPair(r.unread.AvailableBuffer(), userKey(r.pairs.key), r.pairs.value))
	}
	return r.unread.Read(chunk)
}

func (r *snapshotReader) Close() error {
	if r.thread != nil {
		r.thread.stop()
		r.thread = nil
	}
	return r.pairs.close()
}

func appendPair(encoded, key, value []byte) []byte {
	encoded = binary.BigEndian.AppendUint32(encoded, uint32(len(key)))
	encoded = binary.BigEndian.AppendUint32(encoded, uint32(len(value)))
	return append(append(encoded, key...), value...)
}

// A sink keeps a small snapshot in memory, and writes a large snapshot to tables while it arrives. Its errors for an
// invalid snapshot have no kind, because this store is not corrupt.
type sink struct {
	store     *Store
	undecoded bytes.Buffer
	// remaining has the keys that may still follow.
	remaining span
	keyBuffer []byte
	isLarge   bool
	ingestion *ingestion
}

func newSink(store *Store, keys span) *sink {
	return &sink{store: store, remaining: keys, ingestion: newIngestion(store.db, store.staging, keys.start)}
}

func (s *sink) Write(chunk []byte) (int, error) {
	s.undecoded.Write(chunk)
	s.isLarge = s.isLarge || s.undecoded.Len() > smallSnapshotBytesMax
	if !s.isLarge {
		return len(chunk), nil
	}
	return len(chunk), classify(s.decode(s.ingestion.add))
}

func (s *sink) finish(install *raftyard.Install) error {
	if s.isLarge {
		return classify(s.ingest(install))
	}

	b := newBatch(s.store)
	defer b.Close()

	if err := b.Clear(install.Replaced); err != nil {
		return err
	}
	if err := s.decodeRest(func(key, value []byte) error { return b.changes.Set(key, value, nil) }); err != nil {
		return err
	}
	return b.Commit(install.Records)
}

func (s *sink) ingest(install *raftyard.Install) error {
	if err := s.decodeRest(s.ingestion.add); err != nil {
		return err
	}

	replaced := s.store.reclaimer.beforeDeleting(unknownPartition, dataSpan(install.Replaced))
	if err := s.ingestion.commit(replaced.keys, install.Records); err != nil {
		return err
	}

	s.store.reclaimer.add(garbage{ranges: []deletedRange{replaced}})
	return nil
}

func (s *sink) close() {
	s.ingestion.close()
}

func (s *sink) decodeRest(add func(key, value []byte) error) error {
	err := s.decode(add)
	if err == nil && s.undecoded.Len() > 0 {
		return errors.New("the snapshot is invalid: it ends within a pair")
	}
	return err
}

// decode passes the complete pairs to add, with their stored keys.
func (s *sink) decode(add func(key, value []byte) error) error {
	for s.undecoded.Len() >= pairHeaderBytes {
		header := s.undecoded.Bytes()
		keyBytes := uint64(binary.BigEndian.Uint32(header))
		pairBytes := keyBytes + uint64(binary.BigEndian.Uint32(header[4:]))
		if pairBytes > PairBytesMax {
			return fmt.Errorf("the snapshot is invalid: it has a pair of %d bytes", pairBytes)
		}

		encodedBytes := pairHeaderBytes + int(pairBytes)
		if s.undecoded.Len() < encodedBytes {
			break
		}

		pair := s.undecoded.Next(encodedBytes)[pairHeaderBytes:]
		key := append(append(s.keyBuffer[:0], dataPrefix), pair[:keyBytes]...)
		if less(key, s.remaining.start) || !less(key, s.remaining.end) {
			return errors.New("the snapshot is invalid: a key is out of order or outside the range")
		}

		s.keyBuffer = key
		s.remaining.start = append(append(s.remaining.start[:0], key...), 0)
		if err := add(key, pair[keyBytes:]); err != nil {
			return err
		}
	}
	return nil
}
