package pebblestore

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"raftyard"
)

// withStuckIngestion returns a store whose flushes fail, because an ingestion starts in a corrupt block. It also returns
// the path and the intact content of that block's table.
func withStuckIngestion(t *testing.T) (s *Store, path string, intact []byte) {
	dir := t.TempDir()
	s = must(Open(dir, onDisk(vfs.Default, withoutCompactions)))
	s.maintainer.stop()

	fill(s, 0, 30, noise)
	fill(s, 1000, 1001, noise)
	check(s.db.Flush())

	path = lastMatch(dir, "*.sst")
	intact = must(os.ReadFile(path))
	damagePair(path, 15)

	// The overlap with the memtable makes Pebble queue the ingestion.
	fill(s, 20, 21, noise)
	keys := between(15, 15+largePairs)
	check(install(s, keys, encodePairs(15, 15+largePairs), &raftyard.Install{Replaced: keys}))
	return s, path, intact
}

// damagePair corrupts the block of a pair, in a table that starts with pair 0 and has one pair per block.
func damagePair(path string, number int) {
	table := must(os.OpenFile(path, os.O_WRONLY, 0))
	must(table.WriteAt([]byte("damage"), int64(number*valueBytes+valueBytes/2)))
	check(table.Close())
}

func TestOpenReportsAnIngestionThatCannotBeFlushed(t *testing.T) {
	s, path, intact := withStuckIngestion(t)
	check(s.Close())
	dir := filepath.Dir(path)

	_, err := Open(dir, onDisk(vfs.Default))
	expectError(t, err, raftyard.ErrStoreCorrupt)

	withCorruptFooter := slices.Clone(intact)
	withCorruptFooter[len(intact)-1] ^= 1
	check(os.WriteFile(path, withCorruptFooter, 0o600))
	_, err = Open(dir, onDisk(vfs.Default))
	expectError(t, err, raftyard.ErrStoreCorrupt)

	// The failures have released the lock, and corruption that the flush does not read is no obstacle.
	check(os.WriteFile(path, intact, 0o600))
	damagePair(path, 5)
	s = must(Open(dir, onDisk(vfs.Default)))
	expect(t, string(must(s.Read(raftyard.Request{Key: numbered(100)}))), string(noise))
	check(s.Close())
}
