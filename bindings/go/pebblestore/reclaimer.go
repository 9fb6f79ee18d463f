package pebblestore

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble"
)

const (
	// A span is compacted if it has this much deleted data, and if that data is at least this share of the span.
	garbageBytesMin = 1 << 20
	garbageShareMin = 0.2
	// Maximum number of deleted ranges, and separately of partitions, that wait for a compaction. Pebble's own
	// compactions handle any others.
	garbageEntriesMax = 4096
	// After a flush, Pebble needs a moment to drop the completely deleted tables, which it does without reading them.
	dropTablesPause = 100 * time.Millisecond
	// One step of a compaction reads about one part in this many of the disk.
	stepsPerDisk = 32
	// Space is short if fewer than this many steps fit.
	sparedSteps = 8
	// Clears and snapshots do not name their partition.
	unknownPartition = 0
)

// garbage describes deleted data that may still occupy space.
type garbage struct {
	ranges []deletedRange
	// partitions has the deletions that are worth a compaction only together.
	partitions map[uint64]scattered
}

type deletedRange struct {
	partition uint64
	keys      span
	// The tables up to this number are older than the deletion.
	lastTable pebble.FileNum
	// diskBytes is the size of the range in those tables.
	diskBytes uint64
}

// scattered sums up deleted pairs of unknown size, and small deleted ranges.
type scattered struct {
	keys             span
	pairs, diskBytes uint64
}

func (g *garbage) addScattered(partition uint64, added scattered) {
	if g.partitions == nil {
		g.partitions = map[uint64]scattered{}
	}

	sum, exists := g.partitions[partition]
	if !exists && len(g.partitions) >= garbageEntriesMax {
		for arbitrary := range g.partitions {
			delete(g.partitions, arbitrary)
			break
		}
	}

	sum.keys = sum.keys.hull(added.keys)
	sum.pairs += added.pairs
	sum.diskBytes += added.diskBytes
	g.partitions[partition] = sum
}

// A reclaimer compacts deleted data. Pebble schedules compactions by the sizes of its levels, so an idle database can
// keep deleted data permanently.
type reclaimer struct {
	db      *database
	mutex   sync.Mutex
	pending garbage
	// postponed has the deletions that were not yet worth a compaction. Only reclaim uses it.
	postponed garbage
}

func newReclaimer(db *database) *reclaimer {
	return &reclaimer{db: db}
}

// beforeDeleting describes a range for add.
func (r *reclaimer) beforeDeleting(partition uint64, keys span) deletedRange {
	size, err := r.db.diskBytes(keys)
	// A corrupt table must not prevent its own deletion. The estimate also misses recently ingested tables.
	if err != nil || r.db.mayHaveQueuedTables(keys) {
		size = max(size, garbageBytesMin)
	}
	return deletedRange{partition, keys, pebble.FileNum(r.db.tables.lastNumber.Load()), size}
}

// add receives the deletions of a committed write.
func (r *reclaimer) add(added garbage) {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	for partition, deleted := range added.partitions {
		r.pending.addScattered(partition, deleted)
	}

	for _, deleted := range added.ranges {
		if deleted.diskBytes >= garbageBytesMin && len(r.pending.ranges) < garbageEntriesMax {
			r.pending.ranges = append(r.pending.ranges, deleted)
		} else {
			r.pending.addScattered(deleted.partition, scattered{keys: deleted.keys, diskBytes: deleted.diskBytes})
		}
	}
}

// pendingRanges returns the large deleted ranges whose compaction has not finished.
func (r *reclaimer) pendingRanges() []deletedRange {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return slices.Clone(r.pending.ranges)
}

// reclaim keeps the garbage for the next call if its compaction fails.
func (r *reclaimer) reclaim(ctx context.Context) error {
	return errors.Join(r.db.flushIngestions(allKeys), r.reclaimRanges(ctx), r.reclaimScattered(ctx))
}

func (r *reclaimer) reclaimRanges(ctx context.Context) (lastErr error) {
	ranges := r.pendingRanges()
	if len(ranges) == 0 {
		return nil
	}

	if err := r.db.Flush(); err != nil {
		return err
	}
	time.Sleep(dropTablesPause)

	var failed []deletedRange
	for _, deleted := range ranges {
		if err := r.compact(ctx, deleted.keys); err != nil {
			failed = append(failed, deleted)
			lastErr = err
		}
	}

	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.pending.ranges = append(failed, r.pending.ranges[len(ranges):]...)
	return lastErr
}

func (r *reclaimer) reclaimScattered(ctx context.Context) (lastErr error) {
	r.mutex.Lock()
	changed := r.pending.partitions
	r.pending.partitions = nil
	r.mutex.Unlock()

	var failed garbage
	for partition, added := range changed {
		r.postponed.addScattered(partition, added)
		deleted := r.postponed.partitions[partition]

		isDue, err := r.isWorthCompacting(deleted)
		if err == nil && !isDue {
			continue
		}

		delete(r.postponed.partitions, partition)
		if err := r.compact(ctx, deleted.keys); err != nil {
			failed.addScattered(partition, deleted)
			lastErr = err
		}
	}

	r.add(failed)
	return lastErr
}

func (r *reclaimer) isWorthCompacting(deleted scattered) (bool, error) {
	size, err := r.db.diskBytes(deleted.keys)
	if err != nil || size < garbageBytesMin {
		return false, err
	}

	parts, err := listTableParts(r.db, deleted.keys)
	if err != nil {
		return false, err
	}

	pairs := 1.0
	for _, part := range parts {
		pairs += part.pairs
	}

	share := float64(deleted.pairs)/pairs + float64(deleted.diskBytes)/float64(size)
	return share >= garbageShareMin && share*float64(size) >= garbageBytesMin, nil
}

// compact works in steps, because a compaction frees its input only after it has written all of its output.
func (r *reclaimer) compact(ctx context.Context, keys span) error {
	levels, err := r.db.SSTables(pebble.WithKeyRangeFilter(keys.start, keys.end))
	if err != nil {
		return err
	}

	for _, step := range divide(keys, slices.Concat(levels...), r.db.capacity/stepsPerDisk) {
		if err := r.waitForSpace(ctx); err != nil {
			return err
		}
		if err := r.db.Compact(step.start, step.end, true); err != nil {
			return err
		}
	}
	return nil
}

// waitForSpace delays a step while space is short and the earlier steps have not freed their input. An outgoing
// snapshot keeps all tables that existed at its start, so the outputs of the steps would add up.
func (r *reclaimer) waitForSpace(ctx context.Context) error {
	for ctx.Err() == nil {
		capacity, available, err := diskSpace(r.db.disk, r.db.dir)
		if err != nil || available >= capacity/stepsPerDisk*sparedSteps || r.db.Metrics().Table.ZombieCount == 0 {
			return nil
		}
		time.Sleep(retryPause)
	}
	return ctx.Err()
}

// divide ends a step wherever the tables that end in it have stepBytes.
func divide(keys span, tables []pebble.SSTableInfo, stepBytes uint64) (steps []span) {
	slices.SortFunc(tables, func(left, right pebble.SSTableInfo) int {
		return bytes.Compare(left.Largest.UserKey, right.Largest.UserKey)
	})

	var size uint64
	for _, table := range tables {
		size += table.Size
		step := span{keys.start, table.Largest.UserKey}
		rest := span{step.end, keys.end}

		if size >= stepBytes && !step.isEmpty() && !rest.isEmpty() {
			steps = append(steps, step)
			keys = rest
			size = 0
		}
	}
	return append(steps, keys)
}
