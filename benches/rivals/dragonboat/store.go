package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/bloom"
	"github.com/lni/dragonboat/v4/statemachine"

	"raftyard/rivals/load"
)

const (
	storeMemtableBytes = 32 << 20
	bloomBitsPerKey    = 10
)

// openStore opens the database that all replicas of a node share. It needs no write-ahead log, because dragonboat
// replays its own log from the applied index that the last flush has stored.
func openStore(dir string) (*pebble.DB, error) {
	cache := pebble.NewCache(*cacheMiB << 20)
	defer cache.Unref()

	return pebble.Open(dir, &pebble.Options{
		DisableWAL:   true,
		MemTableSize: storeMemtableBytes,
		Cache:        cache,
		// Deeper levels inherit the options of the last level in this list.
		Levels: []pebble.LevelOptions{{FilterPolicy: bloom.FilterPolicy(bloomBitsPerKey)}},
	})
}

// storedReplica is an on-disk state machine whose commands replace records. Snapshots are turned off.
type storedReplica struct {
	db *pebble.DB
	// indexKey stores the applied index. It is shorter than the key of a record, so the two never collide.
	indexKey []byte
	applied  *atomic.Uint64
}

func newStoredReplica(db *pebble.DB, shard uint64, applied *atomic.Uint64) *storedReplica {
	return &storedReplica{db: db, indexKey: binary.BigEndian.AppendUint64(nil, shard), applied: applied}
}

func (r *storedReplica) Open(<-chan struct{}) (uint64, error) {
	index, err := r.get(r.indexKey)
	if index == nil {
		return 0, err
	}
	return binary.BigEndian.Uint64(index), nil
}

// Update commits all entries and their last index in one atomic batch.
func (r *storedReplica) Update(entries []statemachine.Entry) ([]statemachine.Entry, error) {
	batch := r.db.NewBatch()
	defer batch.Close()

	for _, entry := range entries {
		for record := range slices.Chunk(entry.Cmd, load.RecordBytes) {
			if err := batch.Set(record[:load.KeyBytes], record[load.KeyBytes:], nil); err != nil {
				return nil, err
			}
		}
	}

	index := binary.BigEndian.AppendUint64(nil, entries[len(entries)-1].Index)
	if err := batch.Set(r.indexKey, index, nil); err != nil {
		return nil, err
	}
	if err := batch.Commit(pebble.NoSync); err != nil {
		return nil, err
	}

	r.applied.Add(uint64(len(entries)))
	return entries, nil
}

func (r *storedReplica) Lookup(key any) (any, error) { return r.get(key.([]byte)) }

// get returns nil for a missing key.
func (r *storedReplica) get(key []byte) ([]byte, error) {
	value, closer, err := r.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	defer closer.Close()
	return bytes.Clone(value), nil
}

func (r *storedReplica) Sync() error { return r.db.Flush() }

func (*storedReplica) PrepareSnapshot() (any, error) { return nil, errors.ErrUnsupported }

func (*storedReplica) SaveSnapshot(any, io.Writer, <-chan struct{}) error {
	return errors.ErrUnsupported
}

func (*storedReplica) RecoverFromSnapshot(io.Reader, <-chan struct{}) error {
	return errors.ErrUnsupported
}

// Close leaves the database open for the other replicas.
func (*storedReplica) Close() error { return nil }
