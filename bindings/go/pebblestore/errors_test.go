package pebblestore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/vfs"

	"raftyard"
)

const (
	tableCount   = 4
	keysPerTable = 12
)

func TestADamagedTableIsReportedAndNeverEndsTheData(t *testing.T) {
	damages := map[string]func(table []byte, offset int) []byte{
		"flip":     func(table []byte, offset int) []byte { table[offset] ^= 1; return table },
		"truncate": func(table []byte, offset int) []byte { return table[:offset] },
	}
	reads := map[string]func(*Store) (string, error){"snapshot": readSnapshot, "scan": readScan, "get": readEachKey}

	dir := t.TempDir()
	writeTables(dir)

	// outcome damages a table before or after Pebble has read its index.
	outcome := func(read func(*Store) (string, error), isWarm bool, damage func()) (string, error) {
		cache := pebble.NewCache(0)
		defer cache.Unref()
		s := must(Open(dir, onDisk(vfs.Default, func(options *pebble.Options) {
			options.ReadOnly = true
			options.Cache = cache
		})))
		defer s.Close()

		if isWarm {
			must(readScan(s))
		}
		damage()
		return read(s)
	}

	for readName, read := range reads {
		want := must(outcome(read, false, func() {}))

		for _, path := range must(filepath.Glob(filepath.Join(dir, "*.sst"))) {
			intact := must(os.ReadFile(path))

			for name, damage := range damages {
				for offset := 0; offset < len(intact); offset += 151 {
					damaged := damage(must(os.ReadFile(path)), offset)
					got, err := outcome(read, offset%2 == 0, func() { check(os.WriteFile(path, damaged, 0o600)) })
					check(os.WriteFile(path, intact, 0o600))

					isReported := errors.Is(err, raftyard.ErrStoreCorrupt) && strings.HasPrefix(want, got)
					if !isReported && (err != nil || got != want) {
						t.Errorf("%s after %s at %d of %s: %d of %d bytes, and the error %v",
							readName, name, offset, filepath.Base(path), len(got), len(want), err)
					}
				}
			}
		}
	}
}

func TestACompactionNeverSkipsACorruptBlock(t *testing.T) {
	for _, indexBlockBytes := range []int{100, 4096} {
		for _, number := range []int{0, 15, 29} {
			s := withCorruptPair(t, number, noise, indexBlockBytes)
			expectError(t, compactAll(s), raftyard.ErrStoreCorrupt)

			_, err := s.Read(raftyard.Request{Key: numbered(number)})
			expectError(t, err, raftyard.ErrStoreCorrupt)
		}
	}
}

func TestClearingItsRangeRemovesACorruptBlock(t *testing.T) {
	// The lengths cover each padding of the empty block.
	for length := valueBytes - 3; length <= valueBytes; length++ {
		s := withCorruptPair(t, 15, noise[:length], 100)
		expectError(t, compactAll(s), raftyard.ErrStoreCorrupt)

		// While the block has a live pair, it must stay corrupt.
		check(repair(s.db, s.db.tables.faults.list()[0]))
		_, _, err := s.Measure(between(10, 20))
		expectError(t, err, raftyard.ErrStoreCorrupt)

		b := newBatch(s)
		_, err = b.Apply(raftyard.Request{Key: numbered(15)})
		expectError(t, errors.Join(err, b.Close()), raftyard.ErrStoreCorrupt)

		clearRange(s, between(10, 20))
		eventually(t, "compactions work", func() bool { return compactAll(s) == nil })

		size, _, err := s.Measure(everything)
		expect(t, fmt.Sprint(size, err), fmt.Sprint(20*(len(numbered(0))+length), nil))
	}
}

func TestABlockIsRepairedEvenIfItsFirstReadFailedOtherwise(t *testing.T) {
	s := withCorruptPair(t, 15, noise, 100)
	s.maintainer.stop()
	expectError(t, compactAll(s), raftyard.ErrStoreCorrupt)

	faults := &s.db.tables.faults
	corrupt := faults.list()[0].block
	faults.forget(corrupt.table)
	_ = faults.report(corrupt, syscall.EIO)

	_, err := readScan(s)
	expectError(t, err, raftyard.ErrStoreCorrupt)

	clearRange(s, between(10, 20))
	for _, fault := range faults.list() {
		check(review(s.db, fault))
	}
	expectError(t, compactAll(s), nil)
}

func TestDamageThatOnlyACompactionFindsIsReportedUntilItsRangeIsReplaced(t *testing.T) {
	replacements := map[string]func(*Store){
		"clear": func(s *Store) { clearRange(s, between(10, 20)) },
		"install": func(s *Store) {
			check(install(s, between(10, 20), encodePairs(10, 20), &raftyard.Install{Replaced: between(10, 20)}))
		},
		"ingest": func(s *Store) {
			large := appendPair(nil, numbered(15), bytes.Repeat(noise, largePairs))
			check(install(s, between(10, 20), large, &raftyard.Install{Replaced: between(10, 20)}))
		},
	}

	for name, replace := range replacements {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := withCorruptPair(t, 15, noise, 100)
			expectError(t, s.KnownDamage(everything), nil)
			expectError(t, compactAll(s), raftyard.ErrStoreCorrupt)

			eventually(t, "the damage is known", func() bool { return s.KnownDamage(everything) != nil })
			expectError(t, s.KnownDamage(between(10, 20)), raftyard.ErrStoreCorrupt)
			expectError(t, s.KnownDamage(between(0, 14)), nil)
			expectError(t, s.KnownDamage(between(17, 30)), nil)
			fill(s, 0, 5, noise)

			bad := s.db.tables.faults.list()[0].table
			replace(s)
			expectError(t, s.KnownDamage(everything), nil)

			eventually(t, "the table is deleted", func() bool {
				_, err := os.Stat(bad)
				return compactAll(s) == nil && err != nil
			})
			expect(t, string(must(s.Read(raftyard.Request{Key: numbered(25)}))), string(noise))
		})
	}
}

func TestDamageInReplacedDataIsRemovedWithoutAReport(t *testing.T) {
	s := withCorruptPair(t, 15, noise, 100)
	s.maintainer.stop()
	check(s.db.DeleteRange(dataSpan(between(10, 20)).start, dataSpan(between(10, 20)).end, pebble.NoSync))
	fill(s, 10, 20, []byte("new"))

	// The compaction's failure must not reach a reader of the new copy.
	reader := must(s.Snapshot(between(10, 20))).Reader.(io.ReadCloser)
	expectError(t, compactAll(s), raftyard.ErrStoreCorrupt)
	_, err := io.ReadAll(reader)
	expectError(t, errors.Join(err, reader.Close()), nil)

	reviewAll(s)
	expectError(t, s.KnownDamage(everything), nil)
	expectError(t, compactAll(s), nil)
}

func TestAnUnreadableSectorIsCorruptionAndNeverLosesALivePair(t *testing.T) {
	// With luck, Pebble can read the sector although the store's own check has just failed.
	var isBad, isLucky atomic.Bool
	disk := badSectorFS{vfs.NewMem(), 15*valueBytes + valueBytes/2, func(isForPebble bool) bool {
		return isBad.Load() && !(isForPebble && isLucky.Load())
	}}

	s := newStore(t, disk, withoutCompactions)
	s.maintainer.stop()
	for _, version := range [][]byte{[]byte("overwritten"), noise} {
		fill(s, 0, 30, version)
		check(s.db.Flush())
	}

	isBad.Store(true)
	expectError(t, compactAll(s), raftyard.ErrStoreCorrupt)
	_, err := s.Read(raftyard.Request{Key: numbered(15)})
	expectError(t, err, raftyard.ErrStoreCorrupt)

	isLucky.Store(true)
	reviewAll(s)
	expect(t, string(must(s.Read(raftyard.Request{Key: numbered(15)}))), string(noise))

	isLucky.Store(false)
	reviewAll(s)
	expectError(t, s.KnownDamage(between(10, 20)), raftyard.ErrStoreCorrupt)
	expectError(t, s.KnownDamage(between(20, 30)), nil)

	clearRange(s, between(10, 20))
	reviewAll(s)
	expectError(t, compactAll(s), nil)
}

func TestATruncatedTableIsReportedOnlyOnceForEachRange(t *testing.T) {
	s := withCorruptPair(t, 15, noise, 100)
	s.maintainer.stop()
	expectError(t, compactAll(s), raftyard.ErrStoreCorrupt)

	faults := &s.db.tables.faults
	first := faults.list()[0]
	check(os.Truncate(first.table, first.offset))
	reviewAll(s)
	expectError(t, s.KnownDamage(between(0, 10)), raftyard.ErrStoreCorrupt)

	clearRange(s, between(0, 10))
	_, err := s.Read(raftyard.Request{Key: numbered(25)})
	expectError(t, err, raftyard.ErrStoreCorrupt)

	reviewAll(s)
	expectError(t, s.KnownDamage(between(0, 10)), nil)
	expectError(t, s.KnownDamage(between(20, 30)), raftyard.ErrStoreCorrupt)
}

func reviewAll(s *Store) {
	for _, fault := range s.db.tables.faults.list() {
		check(review(s.db, fault))
	}
}

// A badSectorFS fails the reads of one offset in all tables.
type badSectorFS struct {
	vfs.FS
	offset int64
	fails  func(isForPebble bool) bool
}

func (f badSectorFS) Open(path string, options ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.Open(path, options...)
	if err != nil || !isTable(path) {
		return file, err
	}
	// Only Pebble passes options.
	return badSectorFile{file, f, len(options) > 0}, nil
}

type badSectorFile struct {
	vfs.File
	disk        badSectorFS
	isForPebble bool
}

func (f badSectorFile) ReadAt(data []byte, offset int64) (int, error) {
	if offset <= f.disk.offset && f.disk.offset < offset+int64(len(data)) && f.disk.fails(f.isForPebble) {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(data, offset)
}

func TestAShortageOfDescriptorsOnlyDelaysASync(t *testing.T) {
	disk := &scarceFS{FS: vfs.NewMem()}
	s := newStore(t, disk)
	disk.isScarce.Store(true)

	// Each flush starts a log, whose first fsync creates a marker. It also changes the manifest.
	appendAll(s, nil, "a=1")
	check(s.db.Flush())
	appendAll(s, nil, "b=2")
	check(s.Sync())
	expect(t, contents(s), "a=1 b=2")
}

// A scarceFS fails every other attempt to create a file other than a table, or to open a directory.
type scarceFS struct {
	vfs.FS
	isScarce atomic.Bool
	attempts atomic.Int64
}

func (f *scarceFS) fails() bool {
	return f.isScarce.Load() && f.attempts.Add(1)%2 == 1
}

func (f *scarceFS) Create(path string) (vfs.File, error) {
	if !isTable(path) && f.fails() {
		return nil, syscall.EMFILE
	}
	return f.FS.Create(path)
}

func (f *scarceFS) OpenDir(path string) (vfs.File, error) {
	if f.fails() {
		return nil, syscall.ENOMEM
	}
	return f.FS.OpenDir(path)
}

// withCorruptPair returns a store with two versions of 30 pairs. Each newer version has its own block.
func withCorruptPair(t *testing.T, number int, value []byte, indexBlockBytes int) *Store {
	dir := t.TempDir()
	tune := func(options *pebble.Options) { options.Levels[0].IndexBlockSize = indexBlockBytes }
	s := must(Open(dir, onDisk(vfs.Default, withoutCompactions, tune)))
	t.Cleanup(func() { check(s.Close()) })

	for _, version := range [][]byte{[]byte("overwritten"), value} {
		fill(s, 0, 30, version)
		check(s.db.Flush())
	}

	table := must(os.OpenFile(lastMatch(dir, "*.sst"), os.O_WRONLY, 0))
	must(table.WriteAt([]byte("damage"), int64(number*valueBytes+valueBytes/2)))
	check(table.Close())
	return s
}

func compactAll(s *Store) error {
	return s.db.Compact(allKeys.start, allKeys.end, false)
}

func TestAStoreThatHasLostSyncedBytesDoesNotOpen(t *testing.T) {
	shorten := func(path string) error { return os.Truncate(path, must(os.Stat(path)).Size()-20) }
	flip := func(path string) error {
		data := must(os.ReadFile(path))
		data[len(data)-20] ^= 1
		return os.WriteFile(path, data, 0o600)
	}

	for pattern, damages := range map[string][]func(string) error{
		"*.log":             {os.Remove, shorten, flip},
		"MANIFEST-*":        {os.Remove, shorten, flip},
		"*.sst":             {os.Remove, shorten},
		"marker.manifest.*": {os.Remove},
		"marker.format*":    {os.Remove},
	} {
		for index, damage := range damages {
			dir := t.TempDir()
			s := must(Open(dir, onDisk(vfs.Default)))
			appendAll(s, nil, "flushed=1")
			check(s.db.Flush())
			appendAll(s, nil, "logged=2")
			check(s.Close())

			check(damage(lastMatch(dir, pattern)))
			if _, err := Open(dir, onDisk(vfs.Default)); !errors.Is(err, raftyard.ErrStoreCorrupt) {
				t.Errorf("damage %d of %s: %v", index, pattern, err)
			}
		}
	}
}

func TestATableThatDisappearsDoesNotEndTheProcess(t *testing.T) {
	dir := t.TempDir()
	writeTables(dir)
	s := must(Open(dir, onDisk(vfs.Default, func(options *pebble.Options) { options.ReadOnly = true })))
	defer s.Close()

	check(os.Remove(lastMatch(dir, "*.sst")))
	_, err := readScan(s)
	expectError(t, err, raftyard.ErrStoreCorrupt)
}

func lastMatch(dir, pattern string) string {
	paths := must(filepath.Glob(filepath.Join(dir, pattern)))
	return paths[len(paths)-1]
}

// writeTables writes adjacent tables with several blocks each, and a last table that overwrites some of their keys.
func writeTables(dir string) {
	levels := []pebble.LevelOptions{{BlockSize: 256, Compression: pebble.NoCompression}}
	s := must(Open(dir, onDisk(vfs.Default, withoutCompactions, func(options *pebble.Options) { options.Levels = levels })))

	for table := range tableCount {
		for i := range keysPerTable {
			key := table*keysPerTable + i
			if table == tableCount-1 {
				key = i * table
			}
			appendAll(s, nil, fmt.Sprintf("%03d=%s", key, strings.Repeat("v", 50)))
		}

		// Pebble takes other paths in a table that has a range deletion, or that extends beyond the iterator's bounds.
		if table >= tableCount-2 {
			check(s.db.DeleteRange([]byte("\x00030a"), []byte("\x00030b"), pebble.NoSync))
			appendAll(s, []raftyard.Record{record("position")})
		}
		check(s.db.Flush())
	}
	check(s.Close())
}

func readScan(s *Store) (string, error) {
	var data []byte
	err := s.ScanPairs(everything, raftyard.Forward, func(key, value []byte) bool {
		data = appendPair(data, key, value)
		return true
	})
	return string(data), err
}

func readEachKey(s *Store) (string, error) {
	var all []byte
	for key := range tableCount * keysPerTable {
		value, err := s.Read(raftyard.Request{Key: fmt.Appendf(nil, "%03d", key)})
		if err != nil {
			return "", err
		}
		all = appendPair(all, nil, value)
	}
	return string(all), nil
}
