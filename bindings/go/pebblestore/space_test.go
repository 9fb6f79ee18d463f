package pebblestore

import (
	"math"
	"strconv"
	"testing"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/vfs"

	"raftyard"
)

const spacePairs = 400

func TestAnEstimateCountsTheUncompressedLiveData(t *testing.T) {
	flushed := func(s *Store, end int, value []byte) {
		fill(s, 0, end, value)
		check(s.db.Flush())
	}

	for name, prepare := range map[string]func(*Store){
		"in a memtable": func(s *Store) { fill(s, 0, spacePairs, noise) },
		"compressed":    func(s *Store) { flushed(s, spacePairs, make([]byte, valueBytes)) },
		"partly flushed": func(s *Store) {
			flushed(s, spacePairs/4, noise)
			fill(s, spacePairs/4, spacePairs, noise)
		},
		"overwritten": func(s *Store) {
			flushed(s, spacePairs, noise)
			flushed(s, spacePairs, noise)
		},
		"replaced": func(s *Store) {
			flushed(s, spacePairs, noise)
			fill(s, 0, 1, noise)
			check(install(s, everything, encodePairs(0, spacePairs), &raftyard.Install{}))
		},
	} {
		s := newStore(t, vfs.NewMem(), withoutCompactions)
		s.maintainer.stop()
		prepare(s)

		size, middle, err := s.Measure(everything)
		check(err)

		sizeError := math.Abs(float64(size)/(spacePairs*valueBytes) - 1)
		middleError := math.Abs(float64(must(strconv.Atoi(string(middle))))/spacePairs - 0.5)
		if sizeError > 0.1 || middleError > 0.1 {
			t.Errorf("%s: %d bytes with the middle %s", name, size, middle)
		}
	}
}

func TestMeasuringReadsFewBlocks(t *testing.T) {
	s := newStore(t, vfs.NewMem(), withoutCompactions)
	fill(s, 0, spacePairs, noise)
	check(s.db.Flush())

	_, _, err := s.Measure(everything)
	if blocks := s.DB().Metrics().BlockCache.Misses; err != nil || blocks > spacePairs/20 {
		t.Errorf("%d blocks were read, with the error %v", blocks, err)
	}
}

func TestAnIdleStoreFreesTheSpaceOfDeletedData(t *testing.T) {
	t.Parallel()
	disks := map[string]vfs.FS{}

	for name, remove := range map[string]func(*Store){
		"one clear": func(s *Store) { clearRange(s, between(1, spacePairs)) },
		"tiny clears": func(s *Store) {
			for number := 1; number < spacePairs; number += 10 {
				clearRange(s, between(number, number+10))
			}
		},
		"commands": func(s *Store) {
			for number := 1; number < spacePairs; number++ {
				write(s, nil, func(b *batch) { check(b.transaction.Delete(numbered(number))) })
			}
		},
	} {
		disks[name] = vfs.NewMem()
		s := newStore(t, disks[name], withoutCompactions)
		fill(s, 0, spacePairs, noise)
		check(s.db.Flush())

		// A compaction between the deletions could leave a rest that is too small for another compaction.
		s.maintainer.stop()
		remove(s)
		s.maintainer = startMaintainer(s.db, s.reclaimer)
	}

	for name, disk := range disks {
		eventually(t, "the space is free after "+name, func() bool { return usedBytes(disk) < spacePairs*valueBytes/10 })
	}
}

func usedBytes(disk vfs.FS) (total int64) {
	for _, name := range must(disk.List(storeDir)) {
		if info, err := disk.Stat(disk.PathJoin(storeDir, name)); err == nil {
			total += info.Size()
		}
	}
	return total
}

func TestCompactionsArePacedUntilLevelZeroGrows(t *testing.T) {
	s := newStore(t, vfs.NewMem(), withoutCompactions)
	pacer := &s.db.tables.pacer
	overwrite := func(times int) {
		for ; times > 0; times-- {
			fill(s, 0, 10, noise)
			check(s.db.Flush())
		}
	}

	eventually(t, "the pacer starts", pacer.isEnabled.Load)
	overwrite(2)
	check(s.db.Compact(allKeys.start, allKeys.end, false))
	if pacer.readBytes.Load() == 0 || pacer.restAfter(compactionStepBytes) != compactionRest {
		t.Error("the compaction was not paced")
	}

	overwrite(8)
	eventually(t, "the pacer stops", func() bool { return pacer.restAfter(compactionStepBytes) == 0 })
}

func TestNoCompactionSpansThreeLevels(t *testing.T) {
	const pairs = 4000
	s := newStore(t, vfs.NewMem(), withSmallMemtables, func(options *pebble.Options) {
		options.LBaseMaxBytes = 256 << 10
		options.Levels[0].TargetFileSize = 16 << 10
	})

	for first := 0; first < pairs; first += 20 {
		fill(s, first, first+20, noise)
	}
	for first := 0; first < pairs/2; first += pairs / 16 {
		for number := 0; number < pairs; number += 40 {
			fill(s, number, number+1, nil)
		}

		keys := between(first, first+pairs/20)
		clearRange(s, keys)
		check(s.db.Compact(dataSpan(keys).start, dataSpan(keys).end, true))
	}

	if count := s.db.Metrics().Compact.MultiLevelCount; count > 0 {
		t.Errorf("%d compactions have spanned three levels", count)
	}
}
