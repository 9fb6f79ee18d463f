package pebblestore

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/sstable"
)

// A block is a part of a table. Its length includes the trailer.
type block struct {
	table  string
	offset int64
	length int
}

// faults has the failed reads of the existing tables.
type faults struct {
	// epoch rises with each failure, so that a cursor needs only one atomic load per step.
	epoch atomic.Uint64
	mutex sync.Mutex
	all   []*fault
}

// report returns err.
func (f *faults) report(b block, err error) error {
	f.mutex.Lock()
	defer f.mutex.Unlock()

	// An earlier I/O error must not hide corruption of the same block.
	index := slices.IndexFunc(f.all, func(known *fault) bool {
		return known.block == b && isCorrupt(known.err) == isCorrupt(err)
	})
	if index < 0 {
		index = len(f.all)
		f.all = append(f.all, &fault{block: b, err: err})
	}

	f.all[index].epoch.Store(f.epoch.Add(1))
	return err
}

func (f *faults) list() []*fault {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	return slices.Clone(f.all)
}

func (f *faults) forget(table string) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	f.all = slices.DeleteFunc(f.all, func(known *fault) bool { return known.table == table })
}

// A fault is a block whose read has failed.
type fault struct {
	block
	err error
	// epoch is the epoch of the latest failure.
	epoch atomic.Uint64

	locateOnce sync.Once
	affected   span
	// isRepairable is set for a corrupt data block in a table with an intact index.
	isRepairable bool
}

// keys returns a span that has all keys for which the block can matter. The first call reads the table.
func (f *fault) keys(db *database) span {
	f.locateOnce.Do(func() {
		f.affected = allKeys

		// Without options, this call reads no file.
		levels, _ := db.SSTables()
		for _, table := range slices.Concat(levels...) {
			if table.FileNum == db.tables.number(f.table) {
				f.affected = tableSpan(table.TableInfo)
			}
		}

		if gap, found := f.findGap(db); found {
			f.affected = f.affected.intersection(gap)
			f.isRepairable = true
		}
	})
	return f.affected
}

// findGap reads the table from both ends, and returns the keys that neither direction reaches.
func (f *fault) findGap(db *database) (gap span, found bool) {
	table, err := openTable(db, f.table)
	if err != nil {
		return span{}, false
	}
	defer table.Close()

	layout, err := table.Layout()
	if err != nil || !slices.ContainsFunc(layout.Data, f.hasHandle) {
		return span{}, false
	}

	pairs, err := table.NewIter(nil, nil)
	if err != nil {
		return span{}, false
	}
	defer pairs.Close()

	// The gap includes the next readable key, because the block can have newer versions of that key.
	gap = span{bytes.Clone(allKeys.start), bytes.Clone(allKeys.end)}
	for key, _ := pairs.First(); key != nil; key, _ = pairs.Next() {
		gap.start = append(append(gap.start[:0], key.UserKey...), 0)
	}
	for key, _ := pairs.Last(); key != nil; key, _ = pairs.Prev() {
		gap.end = append(append(gap.end[:0], key.UserKey...), 0)
	}
	return gap, pairs.Error() != nil && !gap.isEmpty()
}

func (f *fault) hasHandle(handle sstable.BlockHandleWithProperties) bool {
	return int64(handle.Offset) == f.offset && int(handle.Length)+blockTrailerBytes == f.length
}

// openTable bypasses the cache and the filesystem wrappers.
func openTable(db *database, path string) (*sstable.Reader, error) {
	file, err := db.disk.Open(path)
	if err != nil {
		return nil, err
	}

	readable, err := sstable.NewSimpleReadable(file)
	if err != nil {
		_ = file.Close()
		return nil, err
	}
	return sstable.NewReader(readable, sstable.ReaderOptions{})
}
