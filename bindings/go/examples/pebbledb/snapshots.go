package main

import (
	"bytes"
	"io"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

// Snapshot opens an iterator, which does not see later writes. Raftyard closes the reader.
func (s *store) Snapshot(keys raftyard.Range) (raftyard.Source, error) {
	pairs, err := s.db.NewIter(bounds(dataPrefix, keys))
	if err != nil {
		return raftyard.Source{}, classify(err)
	}
	pairs.First()
	return raftyard.Source{Reader: &snapshotReader{pairs: pairs}}, nil
}

// Checksum can use a snapshot, because the sorted pairs are the same on all replicas.
func (s *store) Checksum(keys raftyard.Range) (raftyard.Source, error) {
	return s.Snapshot(keys)
}

// Restore collects the snapshot in a file, so that an abandoned transfer changes nothing.
func (s *store) Restore(raftyard.Range) (raftyard.Sink, error) {
	return raftyard.Spool(s.dir, s.install)
}

// install replaces the data and the records in one batch, which holds the whole partition in memory.
func (s *store) install(snapshot io.Reader, install *raftyard.Install) error {
	b := batch{s.db.NewBatch()}
	defer b.Close()
	if err := b.Clear(install.Replaced); err != nil {
		return err
	}
	set := func(key, value []byte) error { return b.changes.Set(storedKey(dataPrefix, key), value, nil) }
	if err := readPairs(snapshot, set); err != nil {
		return err
	}
	return b.Commit(install.Records)
}

type snapshotReader struct {
	// pairs is nil once it is closed, and err is then the result of closing it.
	pairs  *pebble.Iterator
	err    error
	unread bytes.Buffer
}

func (r *snapshotReader) Read(chunk []byte) (int, error) {
	for r.pairs != nil && r.unread.Len() < len(chunk) {
		if !r.pairs.Valid() {
			// A failed read must not look like the end of the snapshot. Checking the iterator's Error is not enough,
			// because Pebble reports a corrupt block of a table with range deletions only when the iterator is closed.
			r.err = r.Close()
			break
		}

		r.unread.Write(appendPair(r.unread.AvailableBuffer(), r.pairs.Key()[1:], r.pairs.Value()))
		r.pairs.Next()
	}

	if r.err != nil {
		return 0, r.err
	}
	return r.unread.Read(chunk)
}

func (r *snapshotReader) Close() error {
	pairs := r.pairs
	if pairs == nil {
		return nil
	}

	r.pairs = nil
	return classify(pairs.Close())
}
