package pebblestore

import (
	"reflect"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/vfs"
)

func TestALongCompactionIsDividedAtTheEndsOfTables(t *testing.T) {
	var tables []pebble.SSTableInfo
	for _, last := range []string{"z", "e", "c", "g", "b", "d"} {
		var table pebble.SSTableInfo
		table.Size = 10
		table.Largest.UserKey = []byte(last)
		tables = append(tables, table)
	}
	between := func(start, end string) span { return span{[]byte(start), []byte(end)} }

	steps := divide(between("a", "m"), tables, 20)
	if !reflect.DeepEqual(steps, []span{between("a", "c"), between("c", "e"), between("e", "m")}) {
		t.Fatalf("the steps are %q", steps)
	}
}

func TestASmallDiskLimitsLevelZeroAndTheTables(t *testing.T) {
	const capacity = 340 << 20
	options := DefaultPebbleOptions().EnsureDefaults()
	options.MaxConcurrentCompactions = func() int { return 4 }
	limitToDisk(options, capacity)

	if count := options.MaxConcurrentCompactions(); count != 1 {
		t.Errorf("%d compactions can run at once", count)
	}
	if size := options.MemTableSize * uint64(options.L0StopWritesThreshold); size > capacity/level0PerDisk {
		t.Errorf("level 0 can have %d bytes", size)
	}

	// Pebble expands a compaction to 25 tables.
	if size := 25 * options.Level(levelCount-1).TargetFileSize; size > capacity/stepsPerDisk {
		t.Errorf("a compaction can grow to %d bytes", size)
	}
}

// A halfFullDisk always reports the same usage.
type halfFullDisk struct{ vfs.FS }

const halfOfDisk = 1 << 30

func (halfFullDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{TotalBytes: 2 * halfOfDisk, UsedBytes: halfOfDisk, AvailBytes: halfOfDisk}, nil
}

func TestTheSpaceForPendingFlushesAndCompactionsIsNotFree(t *testing.T) {
	s := newStore(t, halfFullDisk{vfs.NewMem()}, withoutCompactions)
	s.maintainer.stop()
	withheld := func() uint64 {
		s.db.reviewBacklog()
		_, available, err := s.Space()
		check(err)
		return halfOfDisk - available
	}

	const written = spacePairs * valueBytes
	fill(s, 0, spacePairs, noise)
	if size := withheld(); size < written/2 {
		t.Errorf("%d bytes are kept for the flush", size)
	}

	check(s.db.Flush())
	if size := withheld(); size < written/2 {
		t.Errorf("%d bytes are kept for the compaction", size)
	}

	check(s.db.Compact(allKeys.start, allKeys.end, false))
	if size := withheld(); size > written/10 {
		t.Errorf("%d bytes are kept after the compaction", size)
	}
}

// A nearlyFullDisk has the capacity for four times the test's data, and counts how often its usage is read.
type nearlyFullDisk struct {
	vfs.FS
	reads *atomic.Int64
}

func (d nearlyFullDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	const capacity = 4 * spacePairs * valueBytes

	d.reads.Add(1)
	return vfs.DiskUsage{TotalBytes: capacity, UsedBytes: capacity - capacity/10, AvailBytes: capacity / 10}, nil
}

func TestACompactionWaitsWhileAReaderKeepsItsInputOnAFullDisk(t *testing.T) {
	disk := nearlyFullDisk{vfs.NewMem(), new(atomic.Int64)}
	s := newStore(t, disk, withoutCompactions)
	s.maintainer.stop()
	for range 2 {
		fill(s, 0, spacePairs, noise)
		check(s.db.Flush())
	}

	reader := must(s.db.NewIter(nil))
	check(s.db.Compact(allKeys.start, allKeys.end, false))

	done := make(chan error, 1)
	go func() { done <- s.reclaimer.compact(t.Context(), dataSpan(everything)) }()

	// This exceeds the number of steps.
	eventually(t, "the compaction waits or ends", func() bool { return disk.reads.Load() > 20 || len(done) > 0 })
	if len(done) > 0 {
		t.Error("the compaction has not waited for the replaced tables")
	}

	check(reader.Close())
	check(<-done)
}

func TestTheSpaceForALaggingBaseLevelIsNotFree(t *testing.T) {
	options := DefaultPebbleOptions().EnsureDefaults()

	var metrics pebble.Metrics
	metrics.Levels[0].Size = 100
	metrics.Levels[4].Size = 500
	metrics.Levels[6].Size = 9000

	for _, test := range []struct{ debt, written, expected uint64 }{{0, 0, 100}, {2000, 0, 600}, {2000, 450, 150}} {
		metrics.Compact.EstimatedDebt = test.debt
		metrics.Compact.InProgressBytes = int64(test.written)
		if size := backlogBytes(&metrics, options); size != test.expected {
			t.Errorf("%d bytes are kept for %+v", size, test)
		}
	}
}
