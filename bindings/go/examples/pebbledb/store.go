package main

import (
	"bytes"
	"errors"
	"fmt"
	"syscall"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

// The first byte of a stored key separates the application's pairs from Raftyard's records.
const (
	dataPrefix byte = iota
	recordPrefix
)

// A store keeps all partitions of a node in one Pebble database, so a split or a merge moves no data.
type store struct {
	raftyard.PartitionStoreDefaults
	db  *pebble.DB
	dir string
}

func openStore(dir string, options *pebble.Options) (*store, error) {
	db, err := pebble.Open(dir, options)
	if errors.Is(err, syscall.EAGAIN) {
		err = errors.New("another process uses it; stop that process, or choose another directory")
	}
	if err != nil {
		return nil, fmt.Errorf("cannot open the database in %s: %w", dir, err)
	}
	return &store{db: db, dir: dir}, nil
}

func (s *store) Records() (records []raftyard.Record, err error) {
	err = s.each(recordPrefix, raftyard.Range{}, func(key, value []byte) bool {
		records = append(records, raftyard.Record{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		return true
	})
	return records, err
}

// Begin returns an indexed batch, because a command must see the earlier commands of its batch.
func (s *store) Begin() (raftyard.WriteBatch, error) {
	return batch{s.db.NewIndexedBatch()}, nil
}

// Sync fsyncs Pebble's log, and with it all earlier batches.
func (s *store) Sync() error {
	return classify(s.db.LogData(nil, pebble.Sync))
}

// Measure reads the range, because Pebble's estimate omits the memtables and has no middle key.
func (s *store) Measure(keys raftyard.Range) (total uint64, middle []byte, err error) {
	err = s.each(dataPrefix, keys, func(key, value []byte) bool {
		total += uint64(len(key) + len(value))
		return true
	})
	if err != nil {
		return 0, nil, err
	}
	var before uint64
	err = s.each(dataPrefix, keys, func(key, value []byte) bool {
		size := uint64(len(key) + len(value))
		if before > 0 && before+size/2 >= total/2 {
			middle = bytes.Clone(key)
		}
		before += size
		return middle == nil
	})
	return total, middle, err
}

func (s *store) HasData(keys raftyard.Range) (found bool, err error) {
	err = s.each(dataPrefix, keys, func(_, _ []byte) bool {
		found = true
		return false
	})
	return found, err
}

// Space counts the blocks that are reserved for root as neither used nor free, as df does.
func (s *store) Space() (capacity, available uint64, err error) {
	var disk syscall.Statfs_t
	err = syscall.Statfs(s.dir, &disk)
	return (disk.Blocks - disk.Bfree + disk.Bavail) * uint64(disk.Frsize), disk.Bavail * uint64(disk.Frsize), err
}

// each visits a consistent view of a range until visit returns false. The slices are valid only during the visit.
func (s *store) each(prefix byte, keys raftyard.Range, visit func(key, value []byte) bool) error {
	pairs, err := s.db.NewIter(bounds(prefix, keys))
	if err != nil {
		return classify(err)
	}
	for pairs.First(); pairs.Valid() && visit(pairs.Key()[1:], pairs.Value()); {
		pairs.Next()
	}
	// This also returns the error of a failed read.
	return classify(pairs.Close())
}

type batch struct{ changes *pebble.Batch }

func (b batch) Clear(keys raftyard.Range) error {
	stored := bounds(dataPrefix, keys)
	return b.changes.DeleteRange(stored.LowerBound, stored.UpperBound, nil)
}

// Commit needs no fsync. After a crash, the records tell Raftyard which commands it must replay from its own log.
func (b batch) Commit(records []raftyard.Record) (err error) {
	for _, record := range records {
		if key := storedKey(recordPrefix, record.Key); record.Deleted {
			err = b.changes.Delete(key, nil)
		} else {
			err = b.changes.Set(key, record.Value, nil)
		}
		if err != nil {
			return err
		}
	}
	return classify(b.changes.Commit(pebble.NoSync))
}

func (b batch) Close() error {
	return b.changes.Close()
}

func storedKey(prefix byte, key []byte) []byte {
	return append([]byte{prefix}, key...)
}

func bounds(prefix byte, keys raftyard.Range) *pebble.IterOptions {
	end := []byte{prefix + 1}
	if keys.End != nil {
		end = storedKey(prefix, keys.End)
	}
	return &pebble.IterOptions{LowerBound: storedKey(prefix, keys.Start), UpperBound: end}
}
