package pebblestore

import (
	"bytes"
	"errors"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/vfs"

	"raftyard"
)

const privateMode = 0o700

// A database is Pebble on three filesystem wrappers, which handle a full disk, lost logs and corrupt tables.
type database struct {
	*pebble.DB
	dir      string
	settings *pebble.Options
	// capacity is the size of the disk when the store was opened.
	capacity uint64
	// backlogBytes is the space that flushes and compactions needed at the last review.
	backlogBytes atomic.Uint64
	// disk is the filesystem without the wrappers.
	disk     vfs.FS
	fullDisk *fullDiskFS
	tables   *tableFS

	// Each query holds a read lock, so that a repair can wait for the queries that may still see deleted data.
	queries sync.RWMutex
	// ingested covers the ingestions that may still be queued behind a memtable, where Pebble's estimates miss them.
	ingested          atomic.Pointer[span]
	backgroundWarning warning
}

func openDatabase(dir string, tune func(*pebble.Options)) (*database, error) {
	settings := DefaultPebbleOptions()
	if tune != nil {
		tune(settings)
	}
	if err := checkSettings(settings.EnsureDefaults()); err != nil {
		return nil, err
	}

	if settings.Cache == nil {
		settings.Cache = pebble.NewCache(cacheBytes)
		defer settings.Cache.Unref()
	}

	err := createDirectory(settings.FS, dir)
	if err != nil {
		return nil, err
	}
	makePrivate(settings.FS, dir)

	capacity, _, err := diskSpace(settings.FS, dir)
	if err == nil && capacity > 0 {
		limitToDisk(settings, capacity)
	} else {
		capacity = math.MaxInt64
	}

	if settings.Lock, err = pebble.LockDirectory(dir, settings.FS); err != nil {
		return nil, err
	}

	d := &database{dir: dir, settings: settings, capacity: capacity, disk: settings.FS, fullDisk: newFullDiskFS(settings.FS)}
	d.ingested.Store(new(span))
	if err := d.recover(); err != nil {
		return nil, errors.Join(classifyRecovery(err), settings.Lock.Close())
	}
	return d, nil
}

func (d *database) recover() error {
	marked, err := openMarkerFS(d.fullDisk, d.dir)
	if err != nil {
		return err
	}

	d.tables = &tableFS{FS: marked}
	d.settings.FS = d.tables
	d.settings.Cleaner = deletingCleaner{}
	d.settings.Local.ReadaheadConfigFn = readahead
	d.settings.AddEventListener(pebble.EventListener{BackgroundError: d.handleBackgroundError})

	d.DB, err = pebble.Open(d.dir, d.settings)
	return err
}

// handleBackgroundError must not block, because Pebble holds its mutex.
func (d *database) handleBackgroundError(err error) {
	d.tables.mustPause.Store(true)
	if !d.fullDisk.report(err) {
		d.backgroundWarning.log("a background task of the store has failed, and will be repeated", err)
	}
}

func (d *database) close() error {
	return errors.Join(classify(d.Close()), d.settings.Lock.Close())
}

// reviewBacklog measures the work that waits for flushes and compactions. It blocks while the manifest waits for space.
func (d *database) reviewBacklog() {
	metrics := d.Metrics()

	d.backlogBytes.Store(backlogBytes(metrics, d.settings))
	d.tables.pacer.review(metrics, d.settings)
}

// backlogBytes returns how much Pebble may write before it frees anything. One compaction can take all of level 0 and
// of the next level, which grows far beyond its target while the compactions lag.
func backlogBytes(metrics *pebble.Metrics, settings *pebble.Options) uint64 {
	// Sequential writes leave tables in level 0 that do not overlap, and that no compaction needs to take together.
	input := min(uint64(metrics.Levels[0].Size), uint64(settings.L0StopWritesThreshold)*settings.MemTableSize)

	// The first level with tables may be a deeper level, which needs no compaction.
	for _, level := range metrics.Levels[1:] {
		if level.Size > 0 {
			input += min(uint64(level.Size), metrics.Compact.EstimatedDebt)
			break
		}
	}

	written := uint64(max(metrics.Compact.InProgressBytes, 0))
	return metrics.WAL.Size + input - min(input, written)
}

func (d *database) sync() error {
	return classify(d.LogData(nil, pebble.Sync))
}

// ingest adds tables atomically. An ingestion is durable at once, so the earlier batches must become durable first.
func (d *database) ingest(paths []string, keys span) error {
	if err := d.sync(); err != nil {
		return err
	}
	if err := d.Ingest(paths); err != nil {
		return classify(err)
	}
	d.tables.faults.noteCleared(keys)

	for {
		old := d.ingested.Load()
		if hull := old.hull(keys); d.ingested.CompareAndSwap(old, &hull) {
			return nil
		}
	}
}

func (d *database) mayHaveQueuedTables(keys span) bool {
	return !d.ingested.Load().intersection(keys).isEmpty()
}

// flushIngestions makes the ingested tables of a span visible to Pebble's estimates.
func (d *database) flushIngestions(keys span) error {
	ingested := d.ingested.Load()
	if !d.mayHaveQueuedTables(keys) {
		return nil
	}

	defer d.ingested.CompareAndSwap(ingested, new(span))
	return classify(d.Flush())
}

// diskBytes estimates the size of a span in the tables, including its deleted pairs.
func (d *database) diskBytes(keys span) (uint64, error) {
	if keys.isEmpty() {
		return 0, nil
	}

	size, err := d.EstimateDiskUsage(keys.start, keys.end)
	return size, classify(err)
}

// newCursor captures the reader's current state. The cursor's close reports any error.
func (d *database) newCursor(reader pebble.Reader, options *pebble.IterOptions, direction raftyard.Direction) *cursor {
	c := &cursor{db: d, keys: span{options.LowerBound, options.UpperBound}, direction: direction}
	c.checkedEpoch = d.tables.faults.epoch.Load()
	if !c.keys.isEmpty() {
		c.iterator, c.err = reader.NewIter(options)
	}
	return c
}

// scan passes keys without their prefix to visit.
func (d *database) scan(reader pebble.Reader, keys span, direction raftyard.Direction, visit visitor) error {
	pairs := d.newCursor(reader, keys.options(), direction)
	// The visitor may panic.
	defer pairs.close()

	for pairs.advance() && visit(userKey(pairs.key), pairs.value) {
	}
	return pairs.close()
}

// firstKey returns the stored key at which a scan starts, or nil if the span has no pairs.
func (d *database) firstKey(keys span, direction raftyard.Direction) (key []byte, err error) {
	pairs := d.newCursor(d, keys.options(), direction)
	if pairs.advance() {
		key = bytes.Clone(pairs.key)
	}
	return key, pairs.close()
}

// readCorruptParts reads the parts of a span that have known corruption, so that a measurement of them fails.
func (d *database) readCorruptParts(keys span) error {
	for _, fault := range d.tables.faults.list() {
		if !isCorrupt(fault.err) {
			continue
		}
		if err := d.scan(d, keys.intersection(fault.keys(d)), raftyard.Forward, visitAll); err != nil {
			return err
		}
	}
	return nil
}

// diskSpace counts the blocks that are reserved for root as neither used nor free, as df does.
func diskSpace(disk vfs.FS, dir string) (capacity, available uint64, err error) {
	usage, err := disk.GetDiskUsage(dir)
	return usage.UsedBytes + usage.AvailBytes, usage.AvailBytes, err
}

// createDirectory creates a directory and its parents durably. Pebble does not fsync the parents.
func createDirectory(disk vfs.FS, dir string) error {
	parent := disk.PathDir(disk.PathJoin(dir))
	if _, err := disk.Stat(dir); !errors.Is(err, fs.ErrNotExist) || parent == dir {
		return err
	}

	if err := createDirectory(disk, parent); err != nil {
		return err
	}
	if err := disk.MkdirAll(dir, privateMode); err != nil {
		return err
	}
	return syncDirectory(disk, parent)
}

// makePrivate tightens an existing directory. A vfs.FS has no permissions, and need not keep its files on this host.
func makePrivate(disk vfs.FS, dir string) {
	stored, err := disk.Stat(dir)
	if err != nil {
		return
	}
	if local, err := os.Stat(dir); err != nil || !os.SameFile(stored, local) {
		return
	}

	if err := os.Chmod(dir, privateMode); err != nil {
		slog.Warn("other users may be able to read the store; make this user its owner", "error", err.Error())
	}
}

func syncDirectory(disk vfs.FS, dir string) error {
	file, err := disk.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}
