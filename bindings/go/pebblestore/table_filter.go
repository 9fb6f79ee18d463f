package pebblestore

import (
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// An iterator can skip a table only by a property that the table has and that Pebble does not know itself.
const (
	// tableTagger adds this property to each new table.
	tableTag = "raftyard.table"
	// Pebble 1 wrote this property to all its tables.
	oldTableTag = "rocksdb.prefix.extractor.name"
)

// skipAllTables returns the filters for an iterator that reads only the memtables.
func skipAllTables() []pebble.BlockPropertyFilter {
	return []pebble.BlockPropertyFilter{tableSkipper(tableTag), tableSkipper(oldTableTag)}
}

// A tableSkipper rejects every table that has the property of this name.
type tableSkipper string

func (s tableSkipper) Name() string { return string(s) }

func (tableSkipper) Intersects([]byte) (bool, error) { return false, nil }

func (tableSkipper) SyntheticSuffixIntersects(_, _ []byte) (bool, error) { return false, nil }

// A tableTagger maps all keys to the empty interval, which takes no space in the index.
type tableTagger struct{}

func newTableTagger() pebble.BlockPropertyCollector {
	return sstable.NewBlockIntervalCollector(tableTag, tableTagger{}, nil)
}

func (tableTagger) MapPointKey(pebble.InternalKey, []byte) (sstable.BlockInterval, error) {
	return sstable.BlockInterval{}, nil
}

func (tableTagger) MapRangeKeys(sstable.Span) (sstable.BlockInterval, error) {
	return sstable.BlockInterval{}, nil
}
