package pebblestore

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/sstable"
	"github.com/cockroachdb/pebble/vfs"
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

// report notes a failure that any reader may have had, and returns err.
func (f *faults) report(b block, err error) error {
	return f.reportFor(false, b, err)
}

// reportFor keeps the failures of compactions from the cursors. A compaction also reads deleted pairs, so its failure
// would otherwise quarantine the replicas that have replaced the damaged ones.
func (f *faults) reportFor(isForCompaction bool, b block, err error) error {
	f.mutex.Lock()
	defer f.mutex.Unlock()

	// An earlier I/O error must not hide corruption of the same block.
	index := slices.IndexFunc(f.all, func(known *fault) bool {
		return known.block == b && isCorrupt(known.err) == isCorrupt(err)
	})
	if index < 0 {
		index = len(f.all)
		f.all = append(f.all, &fault{block: b, err: err, uncleared: f.unclearedIn(b.table)})
	}

	epoch := f.epoch.Add(1)
	f.all[index].epoch.Store(epoch)
	if !isForCompaction {
		f.all[index].cursorEpoch.Store(epoch)
	}
	return err
}

// unclearedIn returns the keys that a new fault of a table can affect. A truncated table fails in many blocks, and each
// of them would otherwise be reported for the replicas that have already been replaced. The caller holds the mutex.
func (f *faults) unclearedIn(table string) []span {
	for _, known := range f.all {
		if known.table == table && known.coversTable {
			return known.uncleared
		}
	}
	return []span{allKeys}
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

// damageIn returns the error of a confirmed fault whose block still has data of the span.
func (f *faults) damageIn(keys span) error {
	if f.epoch.Load() == 0 {
		return nil
	}

	f.mutex.Lock()
	defer f.mutex.Unlock()

	for _, fault := range f.all {
		if fault.isConfirmed && slices.ContainsFunc(fault.uncleared, keys.overlaps) {
			return fault.err
		}
	}
	return nil
}

// noteCleared must follow each range deletion, before its write returns.
func (f *faults) noteCleared(keys span) {
	f.mutex.Lock()
	defer f.mutex.Unlock()

	for _, fault := range f.all {
		fault.uncleared = subtract(fault.uncleared, keys)
	}
}

// narrow limits a fault to the keys of its block, and returns those keys that have not been cleared.
func (f *faults) narrow(fault *fault, found location) []span {
	f.mutex.Lock()
	defer f.mutex.Unlock()

	keys := found.keys
	fault.coversTable = found.kind != dataBlock
	fault.uncleared = subtract(fault.uncleared, span{allKeys.start, keys.start})
	fault.uncleared = subtract(fault.uncleared, span{keys.end, allKeys.end})
	return fault.uncleared
}

func (f *faults) setConfirmed(fault *fault, isConfirmed bool) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	fault.isConfirmed = isConfirmed
}

// interceptor returns the fault that decides the result of reading a block, if the disk does not.
func (f *faults) interceptor(b block) *fault {
	if f.epoch.Load() == 0 {
		return nil
	}

	for _, fault := range f.list() {
		if fault.block == b && (fault.isFenced.Load() || fault.isEmptied.Load()) {
			return fault
		}
	}
	return nil
}

// A fault is a block whose read has failed.
type fault struct {
	block
	err error
	// epoch is the epoch of the latest failure, and cursorEpoch that of the latest failure that a cursor may have had.
	epoch, cursorEpoch atomic.Uint64
	// While isFenced is set, every read of the block fails. Once isEmptied is set, every read returns an empty block.
	isFenced, isEmptied atomic.Bool

	// The mutex of the faults guards these three fields. uncleared has the keys that no range deletion has covered
	// since the first failure.
	uncleared   []span
	coversTable bool
	isConfirmed bool

	locating sync.Mutex
	location *location
}

// A location describes the part of its table that a fault affects.
type location struct {
	// keys has all keys for which the block can matter.
	keys span
	kind blockKind
}

type blockKind int

const (
	// The process has lacked the descriptor or the memory to read the table.
	unknownBlock blockKind = iota
	// A data block in a table with an intact index.
	dataBlock
	filterBlock
	// No pair of the table can be read without this block.
	essentialBlock
)

func (f *fault) keys(db *database) span {
	return f.locate(db).keys
}

// locate reads the table, unless an earlier call has found the kind of the block.
func (f *fault) locate(db *database) location {
	f.locating.Lock()
	defer f.locating.Unlock()

	if f.location == nil || f.location.kind == unknownBlock {
		found := f.search(db)

		// Without options, this call reads no file.
		levels, _ := db.SSTables()
		for _, table := range slices.Concat(levels...) {
			if table.FileNum == db.tables.number(f.table) {
				found.keys = found.keys.intersection(tableSpan(table.TableInfo))
			}
		}
		f.location = &found
	}
	return *f.location
}

func (f *fault) search(db *database) location {
	table, err := openTableWithout(db, f.block)
	if isShortage(err) {
		return location{allKeys, unknownBlock}
	} else if err != nil {
		return location{allKeys, essentialBlock}
	}
	defer table.Close()

	layout, err := table.Layout()
	switch {
	case err != nil:
	case layout.Filter.Length > 0 && int64(layout.Filter.Offset) == f.offset:
		return location{allKeys, filterBlock}
	case slices.ContainsFunc(layout.Data, f.hasHandle):
		if gap, found := findGap(table); found {
			return location{gap, dataBlock}
		}
	}
	return location{allKeys, essentialBlock}
}

// findGap reads a table from both ends, and returns the keys that neither direction reaches.
func findGap(table *sstable.Reader) (gap span, found bool) {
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

// openTableWithout bypasses the cache and the filesystem wrappers. It never reads the block, because a bad sector may
// be readable now and then.
func openTableWithout(db *database, b block) (*sstable.Reader, error) {
	file, err := db.disk.Open(b.table)
	if err != nil {
		return nil, err
	}

	readable, err := sstable.NewSimpleReadable(fileWithout{file, b})
	if err != nil {
		_ = file.Close()
		return nil, err
	}
	return sstable.NewReader(readable, sstable.ReaderOptions{})
}

type fileWithout struct {
	vfs.File
	omitted block
}

func (f fileWithout) ReadAt(data []byte, offset int64) (int, error) {
	if offset == f.omitted.offset && len(data) == f.omitted.length {
		return 0, corruptf("the block has failed before")
	}
	return f.File.ReadAt(data, offset)
}
