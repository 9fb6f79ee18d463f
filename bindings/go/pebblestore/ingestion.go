package pebblestore

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/sstable"
	"github.com/cockroachdb/pebble/vfs"

	"raftyard"
)

// The final step of an installation opens, links and unlinks every table, so the tables must be few.
const ingestedTableBytes = 32 << 20

// staging is the directory for the tables of incoming snapshots.
type staging struct {
	disk       vfs.FS
	dir        string
	tables     atomic.Uint64
	tableBytes uint64
}

// openStaging deletes the tables that a crash has left.
func openStaging(disk vfs.FS, storeDir string, capacity uint64) (*staging, error) {
	dir := disk.PathJoin(storeDir, "incoming-snapshots")
	if err := disk.RemoveAll(dir); err != nil {
		return nil, err
	}

	// A compaction rewrites an ingested table as a whole.
	tableBytes := min(ingestedTableBytes, memtableBytesMax(capacity))
	return &staging{disk: disk, dir: dir, tableBytes: tableBytes}, disk.MkdirAll(dir, privateMode)
}

func (s *staging) newPath() string {
	return s.disk.PathJoin(s.dir, fmt.Sprint(s.tables.Add(1)))
}

// An ingestion replaces a span with sorted pairs. Its tables divide the span without gaps, and each table has a range
// deletion for its part. That deletion does not affect the table's own pairs, which get the same sequence number.
type ingestion struct {
	db      *database
	staging *staging
	paths   []string
	// covered has the keys that the finished tables delete.
	covered span
	// table is nil between two tables.
	table *sstable.Writer
}

func newIngestion(db *database, staging *staging, start []byte) *ingestion {
	start = bytes.Clone(start)
	return &ingestion{db: db, staging: staging, covered: span{start, start}}
}

func (i *ingestion) add(key, value []byte) error {
	if i.table != nil && i.table.EstimatedSize() >= i.staging.tableBytes {
		if err := i.finishPart(span{i.covered.end, bytes.Clone(key)}); err != nil {
			return err
		}
	}

	if err := i.ensureTable(); err != nil {
		return err
	}
	return i.table.Set(key, value)
}

func (i *ingestion) commit(replaced span, records []raftyard.Record) error {
	if err := i.finishPart(span{i.covered.end, replaced.end}); err != nil {
		return err
	}
	if err := i.finishPart(span{replaced.start, i.covered.start}); err != nil {
		return err
	}
	if err := i.writeRecords(records); err != nil {
		return err
	}
	return i.db.ingest(i.paths, replaced)
}

// close deletes the staged tables. The next start deletes any table for which that fails.
func (i *ingestion) close() {
	if i.table != nil {
		_ = i.finishTable()
	}
	for _, path := range i.paths {
		_ = i.db.disk.Remove(path)
	}
}

func (i *ingestion) finishPart(part span) error {
	if part.isEmpty() {
		return nil
	}
	if err := i.ensureTable(); err != nil {
		return err
	}

	i.covered = i.covered.hull(part)
	return errors.Join(i.table.DeleteRange(part.start, part.end), i.finishTable())
}

func (i *ingestion) writeRecords(records []raftyard.Record) (err error) {
	if err := i.ensureTable(); err != nil {
		return err
	}

	records = slices.Clone(records)
	slices.SortFunc(records, func(a, b raftyard.Record) int { return bytes.Compare(a.Key, b.Key) })

	for _, record := range records {
		if key := storedKey(recordPrefix, record.Key); record.Deleted {
			err = i.table.Delete(key)
		} else {
			err = i.table.Set(key, record.Value)
		}
		if err != nil {
			return err
		}
	}
	return i.finishTable()
}

func (i *ingestion) ensureTable() error {
	if i.table != nil {
		return nil
	}

	path := i.staging.newPath()
	file, err := i.db.disk.Create(path)
	if err != nil {
		return err
	}
	i.paths = append(i.paths, path)

	settings := i.db.settings
	file = vfs.NewSyncingFile(file, vfs.SyncingFileOptions{BytesPerSync: settings.BytesPerSync})
	options := settings.MakeWriterOptions(len(settings.Levels)-1, sstable.TableFormatPebblev2)
	i.table = sstable.NewWriter(objstorageprovider.NewFileWritable(file), options)
	return nil
}

// finishTable also fsyncs the table.
func (i *ingestion) finishTable() error {
	table := i.table
	i.table = nil
	return table.Close()
}
