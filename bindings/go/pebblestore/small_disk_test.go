package pebblestore

import (
	"reflect"
	"testing"

	"github.com/cockroachdb/pebble"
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
	limitToDisk(options, capacity)

	if size := options.MemTableSize * uint64(options.L0StopWritesThreshold); size > capacity/level0PerDisk {
		t.Errorf("level 0 can have %d bytes", size)
	}
	if size := options.Level(levelCount - 1).TargetFileSize; size > capacity/memtablesPerDisk {
		t.Errorf("a table can have %d bytes", size)
	}
}
