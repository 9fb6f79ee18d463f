package pebblestore

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/bloom"
	"github.com/cockroachdb/pebble/vfs"
)

const (
	// Pebble counts the memtables towards the cache.
	cacheBytes = 32 << 20
	// Minimum time between two warnings about the same kind of problem.
	warningInterval = 10 * time.Second

	// A disk has space for at least this many memtables, unless they would be smaller than the following size.
	memtablesPerDisk = 128
	memtableBytesMin = 2 << 20
	levelCount       = 7
	// Level 0 takes at most one part in this many of a disk, but may have the following number of sublevels.
	level0PerDisk = 16
	sublevelsMin  = 8
	// A flush is divided into about this many tables, so that a compaction can take a narrow part of level 0.
	tablesPerFlush = 8
	// Each concurrent compaction needs a disk of this size, because their outputs add up.
	diskBytesPerCompaction = 2 << 30
)

// DefaultPebbleOptions returns the settings that [Options.Tune] receives.
func DefaultPebbleOptions() *pebble.Options {
	compactions := min(max(runtime.GOMAXPROCS(0)/2, 1), 4)

	options := &pebble.Options{
		FS:     vfs.Default,
		Logger: logger{pebble.DefaultLogger},
		Levels: []pebble.LevelOptions{{FilterPolicy: bloom.FilterPolicy(10)}},

		// With this format and a free slot among the memtables, an ingestion does not wait for a flush.
		FormatMajorVersion:          pebble.FormatFlushableIngest,
		MemTableSize:                8 << 20,
		MemTableStopWritesThreshold: 6,
		// An ingestion fsyncs the log, which is quick only if most of the log is already on the disk.
		WALBytesPerSync: 1 << 20,
		// Deleting many tables at once can delay the fsyncs of the Raft log.
		TargetByteDeletionRate: 128 << 20,

		MaxConcurrentCompactions: func() int { return compactions },
		// A corrupt table blocks compactions, and its repair needs writes.
		L0StopWritesThreshold: 64,
		// Each range deletion in a memtable slows down all reads.
		FlushDelayDeleteRange: time.Second,
	}

	// After scattered writes, a compaction across three levels can rewrite the whole store to drop one range.
	options.Experimental.MultiLevelCompactionHeuristic = pebble.NoMultiLevel{}
	return options
}

// limitToDisk keeps flushes and compactions small enough for the space that a cluster leaves free. Both write their
// output before they free anything.
func limitToDisk(options *pebble.Options, capacity uint64) {
	limit := int64(memtableBytesMax(capacity))
	options.MemTableSize = min(options.MemTableSize, uint64(limit))
	options.LBaseMaxBytes = min(options.LBaseMaxBytes, 2*limit)
	options.FlushSplitBytes = min(options.FlushSplitBytes, limit/tablesPerFlush)

	compactions := options.MaxConcurrentCompactions
	compactionsMax := int(max(capacity/diskBytesPerCompaction, 1))
	options.MaxConcurrentCompactions = func() int { return min(compactions(), compactionsMax) }

	// One compaction can take all of level 0.
	sublevels := max(capacity/level0PerDisk/options.MemTableSize, sublevelsMin, uint64(options.L0CompactionThreshold))
	options.L0StopWritesThreshold = min(options.L0StopWritesThreshold, int(sublevels))

	// A table of deletions is small, but may span ten tables of the next level, which its compaction must rewrite.
	levels := make([]pebble.LevelOptions, levelCount)
	for number := range levels {
		levels[number] = options.Level(number)
		levels[number].TargetFileSize = min(levels[number].TargetFileSize, limit/tablesPerFlush)
	}
	options.Levels = levels
}

// memtableBytesMax returns the largest memtable that a disk of this capacity allows.
func memtableBytesMax(capacity uint64) uint64 {
	return max(capacity/memtablesPerDisk, memtableBytesMin)
}

func checkSettings(options *pebble.Options) error {
	switch {
	case options.DisableWAL, options.WALDir != "", options.NoSyncOnClose:
		return errors.New("the store could lose synced writes; do not set DisableWAL, WALDir or NoSyncOnClose")
	case options.Comparer != pebble.DefaultComparer, options.Merger != pebble.DefaultMerger:
		return errors.New("partitions need plain keys in bytewise order; do not set Comparer or Merger")
	case options.Lock != nil, options.Experimental.RemoteStorage != nil:
		return errors.New("the store must own its files; do not set Lock or RemoteStorage")
	case options.ErrorIfExists, options.ErrorIfNotExists, options.ErrorIfNotPristine:
		return errors.New("a node must be able to create and to reopen its store; do not set the ErrorIf options")
	case options.FormatMajorVersion < pebble.FormatFlushableIngest:
		return errors.New("the format is too old; do not lower FormatMajorVersion")
	}
	return options.Validate()
}

// logger hides Pebble's routine messages.
type logger struct{ pebble.Logger }

func (logger) Infof(format string, arguments ...any) {
	slog.Debug(fmt.Sprintf(format, arguments...))
}

// A warning is logged at most once per warningInterval.
type warning struct{ loggedAt atomic.Pointer[time.Time] }

func (w *warning) log(message string, err error) {
	now := time.Now()
	last := w.loggedAt.Load()
	if (last == nil || now.Sub(*last) >= warningInterval) && w.loggedAt.CompareAndSwap(last, &now) {
		slog.Warn(message, "error", err.Error())
	}
}

// A deletingCleaner deletes obsolete files. Pebble recycles no logs if its cleaner is a kind of ArchiveCleaner.
// Recycled logs would occupy the space of several memtables permanently.
type deletingCleaner struct {
	pebble.DeleteCleaner
	noRecycling
}

// The extra level of embedding gives the methods of DeleteCleaner precedence.
type noRecycling struct{ pebble.ArchiveCleaner }
