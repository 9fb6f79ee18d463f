package pebblestore

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"raftyard"
	"raftyard/pebblestore/internal/format"
)

const privateMode = 0o700

// A database is Pebble on three filesystem wrappers, which handle a full disk, lost logs and corrupt tables.
type database struct {
	*pebble.DB
	dir      string
	settings *pebble.Options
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

	// Tune may have replaced the listener, and EnsureDefaults would then add one that ends the process.
	d := &database{dir: dir, settings: settings}
	settings.AddEventListener(pebble.EventListener{BackgroundError: d.handleBackgroundError, DataCorruption: keepRunning})
	settings.EnsureDefaults()
	if err := checkSettings(settings); err != nil {
		return nil, err
	}

	err := createDirectory(settings.FS, dir)
	if err != nil {
		return nil, err
	}
	makePrivate(settings.FS, dir)

	if settings.Lock, err = pebble.LockDirectory(dir, settings.FS); err != nil {
		return nil, err
	}

	d.disk, d.fullDisk = settings.FS, newFullDiskFS(settings.FS)
	d.ingested.Store(new(span))
	if err := d.recover(); err != nil {
		return nil, errors.Join(classifyRecovery(err), settings.Lock.Close())
	}
	return d, nil
}

func (d *database) recover() error {
	if isOld, err := format.IsOld(d.disk, d.dir); err != nil {
		return err
	} else if isOld {
		return errOldFormat
	}

	marked, err := openMarkerFS(d.fullDisk, d.dir)
	if err != nil {
		return err
	}

	if err := checkQueuedIngestions(d); err != nil {
		return err
	}

	d.tables = &tableFS{FS: marked}
	d.settings.FS = d.tables
	d.settings.BlockPropertyCollectors = append(slices.Clip(d.settings.BlockPropertyCollectors), newTableTagger)
	d.settings.Cleaner = deletingCleaner{}
	d.settings.Local.ReadaheadConfig = readahead()

	if d.DB, err = pebble.Open(d.dir, d.settings); err != nil {
		return err
	}
	if err := marked.finishRecovery(); err != nil {
		return errors.Join(err, d.Close())
	}
	return nil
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

func (d *database) sync() error {
	return classify(d.LogData(nil, pebble.Sync))
}

// ingest adds tables atomically. An ingestion is durable at once, so the earlier batches must become durable first.
func (d *database) ingest(paths []string, keys span) error {
	if err := d.sync(); err != nil {
		return err
	}
	if err := d.Ingest(context.Background(), paths); err != nil {
		return classify(err)
	}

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
func (d *database) flushIngestions(ctx context.Context, keys span) error {
	ingested := d.ingested.Load()
	if !d.mayHaveQueuedTables(keys) {
		return nil
	}

	if err := d.flush(ctx); err != nil {
		return err
	}
	d.ingested.CompareAndSwap(ingested, new(span))
	return nil
}

// flush can be cancelled, unlike Pebble's Flush, which waits while a failed flush is repeated.
func (d *database) flush(ctx context.Context) error {
	flushed, err := d.AsyncFlush()
	if err != nil {
		return classify(err)
	}

	select {
	case <-flushed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// diskBytes estimates the size of a span in the tables, including its deleted pairs. It avoids EstimateDiskUsage, which
// ignores failed reads and has a data race with the scheduling of compactions.
func (d *database) diskBytes(keys span) (size uint64, err error) {
	if keys.isEmpty() {
		return 0, nil
	}

	levels, err := d.SSTables(pebble.WithKeyRangeFilter(keys.start, keys.end), pebble.WithApproximateSpanBytes())
	for _, level := range levels {
		for _, table := range level {
			size += table.ApproximateSpanBytes
		}
	}
	return size, classify(err)
}

// scheduleCompactions makes Pebble look for work, as it does whenever its oldest snapshot closes. Pebble excludes the
// keys of a failed compaction for a while, and has no timer that tries them again.
func (d *database) scheduleCompactions() error {
	return d.NewSnapshot().Close()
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

// readCorruptParts reads the parts of a span that have known corruption. Otherwise, corruption that only a compaction
// has found would not reach the cluster.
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
	if local, err := os.Stat(dir); err != nil || !isSameFile(stored, local) {
		return
	}

	if err := os.Chmod(dir, privateMode); err != nil {
		slog.Warn("other users may be able to read the store; make this user its owner", "error", err.Error())
	}
}

// isSameFile replaces os.SameFile, which does not accept Pebble's wrapper of a FileInfo.
func isSameFile(a, b fs.FileInfo) bool {
	first, isFirstLocal := a.Sys().(*syscall.Stat_t)
	second, isSecondLocal := b.Sys().(*syscall.Stat_t)
	return isFirstLocal && isSecondLocal && first.Dev == second.Dev && first.Ino == second.Ino
}

func syncDirectory(disk vfs.FS, dir string) error {
	file, err := disk.OpenDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}
