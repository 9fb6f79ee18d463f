package pebblestore

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"testing"

	oldpebble "github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/v2/vfs"

	"raftyard"
	"raftyard/pebblestore/migrate"
)

func withOldPebble(dir string, format oldpebble.FormatMajorVersion, use func(*oldpebble.DB)) {
	db := must(oldpebble.Open(dir, &oldpebble.Options{FormatMajorVersion: format, Logger: DefaultPebbleOptions().Logger}))
	use(db)
	check(db.Close())
}

func writeOldStore(dir string, format oldpebble.FormatMajorVersion) {
	withOldPebble(dir, format, func(db *oldpebble.DB) {
		check(db.Set([]byte("\x00flushed"), []byte("1"), nil))
		check(db.Flush())
		check(db.Set([]byte("\x01r"), []byte("logged"), nil))
	})
}

func TestAnOldFormatOpensAfterAnUpgrade(t *testing.T) {
	// An interrupted upgrade leaves a format in between.
	for _, format := range []oldpebble.FormatMajorVersion{oldpebble.FormatMostCompatible, oldpebble.FormatRangeKeys} {
		dir := filepath.Join(t.TempDir(), "data")
		check(migrate.Upgrade(dir))
		writeOldStore(dir, format)

		_, err := Open(dir, onDisk(vfs.Default))
		expectError(t, err, errOldFormat)

		for range 2 {
			check(migrate.Upgrade(dir))
			s := must(Open(dir, onDisk(vfs.Default)))
			expect(t, contents(s), "flushed=1 logged")
			check(compactAll(s))
			check(s.Close())
		}
	}
}

func TestAnUpgradeReportsALostLogOrManifest(t *testing.T) {
	for pattern, format := range map[string]oldpebble.FormatMajorVersion{
		"*.log":             oldpebble.FormatMostCompatible,
		"marker.manifest.*": oldpebble.FormatRangeKeys,
	} {
		dir := t.TempDir()
		writeOldStore(dir, format)
		for _, path := range must(filepath.Glob(filepath.Join(dir, pattern))) {
			check(os.Remove(path))
		}
		files := fmt.Sprint(must(os.ReadDir(dir)))

		expectError(t, migrate.Upgrade(dir), raftyard.ErrStoreCorrupt)
		expect(t, fmt.Sprint(must(os.ReadDir(dir))), files)
	}
}

func TestALostFormatMarkerIsNotMistakenForAnOldFormat(t *testing.T) {
	dir := t.TempDir()
	writeOldStore(dir, oldpebble.FormatFlushableIngest)
	check(os.Remove(lastMatch(dir, "marker.format*")))

	check(migrate.Upgrade(dir))
	_, err := Open(dir, onDisk(vfs.Default))
	expectError(t, err, raftyard.ErrStoreCorrupt)
}

func TestTheTablesOfPebble1CountOnce(t *testing.T) {
	dir := t.TempDir()
	withOldPebble(dir, oldpebble.FormatFlushableIngest, func(db *oldpebble.DB) {
		for number := range spacePairs {
			check(db.Set(storedKey(dataPrefix, numbered(number)), noise, oldpebble.NoSync))
		}
		check(db.Flush())
	})

	s := must(Open(dir, onDisk(vfs.Default, withoutCompactions)))
	defer s.Close()

	size, _, err := s.Measure(everything)
	if err != nil || math.Abs(float64(size)/(spacePairs*valueBytes)-1) > 0.1 {
		t.Errorf("%d bytes, and the error %v", size, err)
	}
}

func TestPebble1StillOpensTheStore(t *testing.T) {
	dir := t.TempDir()
	s := must(Open(dir, onDisk(vfs.Default)))
	appendAll(s, nil, "flushed=1")
	check(s.db.Flush())

	keys := between(0, largePairs)
	check(install(s, keys, encodePairs(0, largePairs), &raftyard.Install{Replaced: keys}))
	appendAll(s, nil, "logged=2")
	want := contents(s)
	check(s.Close())

	withOldPebble(dir, oldpebble.FormatFlushableIngest, func(db *oldpebble.DB) {
		check(db.Compact(allKeys.start, allKeys.end, false))
	})

	s = must(Open(dir, onDisk(vfs.Default)))
	defer s.Close()
	expect(t, contents(s), want)
}
