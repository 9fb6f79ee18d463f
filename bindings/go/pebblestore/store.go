// Package pebblestore is a durable [raftyard.PartitionStore] on Pebble. You write one function for commands and one for
// queries, and start each node with [OpenCluster].
//
// docs/library/go.md has a complete program, and docs/internals/pebble.md has the layout and the limits.
package pebblestore

import (
	"bytes"
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/vfs"

	"raftyard"
)

// Options has the functions of your application. They are called from several goroutines at once, but the commands of
// one partition never overlap. Their arguments, including the bytes of a request, are valid until they return.
type Options struct {
	// Apply applies a command deterministically, and returns its response. An error or a panic undoes the command, and
	// fails only its request. A failure of the storage or of the operating system stops this node's replica instead.
	Apply func(command raftyard.Request, tx *Transaction) ([]byte, error)
	// Query returns the response to a query. An error fails only that query. Wrap [raftyard.ErrStoreBadQuery] if the
	// query is invalid.
	Query func(query raftyard.Request, view *View) ([]byte, error)
	// UnitLength is optional, and keeps related keys in one partition. See [raftyard.UnitNamer].
	UnitLength func(key []byte) int
	// Tune is optional, and changes the result of [DefaultPebbleOptions]. Settings that would break the storage
	// contract are rejected. The store uses the FS for all its files. It replaces the Cleaner and the
	// ReadaheadConfigFn. Without a Cache, it has a cache of 32 MiB.
	Tune func(options *pebble.Options)
}

// A Store keeps all partitions of a node in one Pebble database, so a split or a merge moves no data. It supports
// [raftyard.Config.ConcurrentBatches]. Embed it in your own type to override a method such as OnEvent.
type Store struct {
	raftyard.PartitionStoreDefaults

	options    Options
	db         *database
	reclaimer  *reclaimer
	staging    *staging
	maintainer *maintainer

	panicWarning warning

	closeOnce sync.Once
	closed    chan struct{}
	closeErr  error
}

var (
	_ raftyard.PartitionStore = (*Store)(nil)
	_ raftyard.DamageReporter = (*Store)(nil)
	_ raftyard.PairScanner    = (*Store)(nil)
	_ raftyard.UnitNamer      = (*Store)(nil)
)

// Open opens or creates the store in dir, which the store then owns and gives the mode 0700. The error wraps
// [raftyard.ErrStoreCorrupt] if the store has lost data that it had fsynced.
func Open(dir string, options Options) (*Store, error) {
	if dir == "" || options.Apply == nil || options.Query == nil {
		return nil, errors.New("a store needs a directory and the functions Apply and Query")
	}

	db, err := openDatabase(dir, options.Tune)
	if err != nil {
		return nil, explainOpenError(dir, err)
	}

	staging, err := openStaging(db.disk, dir, db.capacity)
	if err != nil {
		return nil, errors.Join(explainOpenError(dir, err), db.close())
	}

	s := &Store{options: options, db: db, reclaimer: newReclaimer(db), staging: staging, closed: make(chan struct{})}
	s.maintainer = startMaintainer(db, s.reclaimer)
	return s, nil
}

// Close fsyncs and closes the store. Close the node first. On a full disk, Close returns [raftyard.ErrStoreNoSpace],
// and the store closes in the background once the disk has space.
func (s *Store) Close() error {
	go s.closeOnce.Do(func() {
		s.maintainer.stop()
		s.closeErr = s.db.close()
		close(s.closed)
	})

	select {
	case <-s.closed:
		return s.closeErr
	case <-s.db.fullDisk.isFull:
		return fmt.Errorf("%w; free some space, or exit without closing the store", raftyard.ErrStoreNoSpace)
	}
}

// DB returns the database, for metrics and manual compactions. A direct write would make the replicas diverge.
func (s *Store) DB() *pebble.DB {
	return s.db.DB
}

// Records returns all of Raftyard's records.
func (s *Store) Records() (records []raftyard.Record, err error) {
	err = s.db.scan(s.db, allRecords, raftyard.Forward, func(key, value []byte) bool {
		records = append(records, raftyard.Record{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		return true
	})
	return records, err
}

// Begin starts an atomic write.
func (s *Store) Begin() (raftyard.WriteBatch, error) {
	return newBatch(s), nil
}

// Sync fsyncs all earlier batches. On a full disk, it waits for space.
func (s *Store) Sync() error {
	return s.db.sync()
}

// Read calls [Options.Query] with a consistent view.
func (s *Store) Read(query raftyard.Request) ([]byte, error) {
	s.db.queries.RLock()
	defer s.db.queries.RUnlock()

	snapshot := s.db.NewSnapshot()
	defer snapshot.Close()

	view := View{db: s.db, keys: query.Range, snapshot: snapshot}
	response, err := view.run(func() ([]byte, error) { return s.options.Query(query, &view) })
	if errors.Is(err, ErrOutsidePartition) {
		err = fmt.Errorf("%w: %w", raftyard.ErrStoreBadQuery, err)
	}
	return response, err
}

// ScanPairs visits a consistent view of a range.
func (s *Store) ScanPairs(keys raftyard.Range, direction raftyard.Direction, visit func(key, value []byte) bool) error {
	return s.db.scan(s.db, dataSpan(keys), direction, visit)
}

// UnitLength calls [Options.UnitLength], or returns 0 without that function.
func (s *Store) UnitLength(key []byte) int {
	if s.options.UnitLength == nil {
		return 0
	}
	return s.options.UnitLength(key)
}

// Snapshot streams the pairs that a range has at this moment.
func (s *Store) Snapshot(keys raftyard.Range) (raftyard.Source, error) {
	pairs := s.db.newCursor(s.db, dataSpan(keys).options(), raftyard.Forward)
	return raftyard.Source{Reader: &snapshotReader{pairs: pairs}}, nil
}

// HasCheapSnapshots returns true, because a snapshot is only an iterator.
func (s *Store) HasCheapSnapshots() bool {
	return true
}

// Checksum returns a snapshot, because the sorted pairs are the same on all replicas.
func (s *Store) Checksum(keys raftyard.Range) (raftyard.Source, error) {
	return s.Snapshot(keys)
}

// Restore starts to receive a snapshot.
func (s *Store) Restore(keys raftyard.Range) (raftyard.Sink, error) {
	sink := newSink(s, dataSpan(keys))
	return raftyard.Sink{Writer: sink, Finish: sink.finish, Close: sink.close}, nil
}

// Measure estimates the uncompressed size of the keys and the values in a range, and finds its middle key.
func (s *Store) Measure(keys raftyard.Range) (size uint64, middle []byte, err error) {
	if err := s.db.readCorruptParts(dataSpan(keys)); err != nil {
		return 0, nil, err
	}
	return measure(s.db, dataSpan(keys), s.reclaimer.pendingRanges())
}

// KnownDamage returns the error of a corrupt or unreadable block that has data of a range, and stops compactions.
func (s *Store) KnownDamage(keys raftyard.Range) error {
	return s.db.tables.faults.damageIn(dataSpan(keys))
}

// HasData reports whether a range contains any of your keys.
func (s *Store) HasData(keys raftyard.Range) (bool, error) {
	key, err := s.db.firstKey(dataSpan(keys), raftyard.Forward)
	return key != nil, err
}

// Space counts the unflushed writes and the top levels twice, because Pebble rewrites them before it frees them.
func (s *Store) Space() (capacity, available uint64, err error) {
	capacity, available, err = diskSpace(s.db.disk, s.db.dir)
	if errors.Is(err, vfs.ErrUnsupported) {
		return 0, 0, raftyard.ErrDeclined
	}
	return capacity, available - min(available, s.db.backlogBytes.Load()), err
}
