package pebblestore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// A placedTable is the path of a table and the span of its keys and range deletions.
type placedTable struct {
	path string
	keys span
}

// checkQueuedIngestions makes the reads that Pebble's recovery needs to flush the ingestions in its logs. If such a read
// fails, Pebble repeats the flush endlessly, and nothing can interrupt its Open.
//
// To choose the level of an ingested table, Pebble seeks to the table's first key in the older tables that enclose it.
func checkQueuedIngestions(db *database) error {
	names, err := db.disk.List(db.dir)
	if err != nil {
		return err
	}

	// A queued ingestion has a separate log, which follows the log of a memtable.
	logs := slices.DeleteFunc(names, func(name string) bool { return !isLog(name) })
	if len(logs) < 2 || db.settings.ReadOnly {
		return nil
	}

	older, queued, err := listRecoveredTables(db)
	if err != nil {
		return err
	}

	for _, path := range queued {
		keys, err := readTableSpan(db, path)
		if err != nil {
			return fmt.Errorf("cannot read %s: %w", path, err)
		}

		for _, table := range older {
			if !less(table.keys.start, keys.start) || !table.keys.covers(keys) {
				continue
			}
			if err := seekInTable(db, table.path, keys.start); err != nil {
				return fmt.Errorf("cannot read %s: %w", table.path, err)
			}
		}
		older = append(older, placedTable{path, keys})
	}
	return nil
}

// listRecoveredTables returns the tables of the manifest, and the paths of the queued tables from the oldest to the
// newest. It opens the database read-only, which replays the logs without a flush and opens only the queued tables.
func listRecoveredTables(db *database) (placed []placedTable, queued []string, err error) {
	disk := &tableRecorder{FS: db.disk}
	settings := db.settings.Clone()
	settings.FS = disk
	settings.ReadOnly = true
	settings.EventListener = &pebble.EventListener{DataCorruption: keepRunning}
	settings.Experimental.CompactionScheduler = nil

	replayed, err := pebble.Open(db.dir, settings)
	if err != nil {
		return nil, nil, err
	}

	levels, err := replayed.SSTables()
	for _, table := range slices.Concat(levels...) {
		path := disk.PathJoin(db.dir, table.BackingSSTNum.String()+".sst")
		placed = append(placed, placedTable{path, tableSpan(table.TableInfo)})
	}
	return placed, disk.opened, errors.Join(err, replayed.Close())
}

type tableRecorder struct {
	vfs.FS
	opened []string
}

func (f *tableRecorder) Open(path string, options ...vfs.OpenOption) (vfs.File, error) {
	if isTable(path) && !slices.Contains(f.opened, path) {
		f.opened = append(f.opened, path)
	}
	return f.FS.Open(path, options...)
}

func readTableSpan(db *database, path string) (keys span, err error) {
	table, err := openTable(db, path)
	if err != nil {
		return span{}, err
	}
	defer table.Close()

	if keys, err = readDeletedSpan(table); err != nil {
		return span{}, err
	}

	pairs, err := table.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return span{}, err
	}
	defer pairs.Close()

	first := pairs.First()
	if first == nil {
		return keys, pairs.Error()
	}
	start := slices.Clone(first.K.UserKey)

	last := pairs.Last()
	if last == nil {
		return span{}, pairs.Error()
	}
	return keys.hull(span{start, successor(last.K.UserKey)}), nil
}

// readDeletedSpan returns the hull of a table's range deletions.
func readDeletedSpan(table *sstable.Reader) (keys span, err error) {
	deletions, err := table.NewRawRangeDelIter(context.Background(), sstable.NoFragmentTransforms, sstable.NoReadEnv)
	if err != nil || deletions == nil {
		return span{}, err
	}
	defer deletions.Close()

	deleted, err := deletions.First()
	for ; deleted != nil; deleted, err = deletions.Next() {
		keys = keys.hull(span{slices.Clone(deleted.Start), slices.Clone(deleted.End)})
	}
	return keys, err
}

// seekInTable reads the first pair from a key on, and the range deletions.
func seekInTable(db *database, path string, key []byte) error {
	table, err := openTable(db, path)
	if err != nil {
		return err
	}
	defer table.Close()

	pairs, err := table.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return err
	}
	defer pairs.Close()

	if pairs.SeekGE(key, 0) == nil && pairs.Error() != nil {
		return pairs.Error()
	}

	_, err = readDeletedSpan(table)
	return err
}
