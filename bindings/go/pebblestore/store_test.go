package pebblestore

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/vfs"

	"raftyard"
)

func TestOnlySyncedBatchesAndTheirRecordsSurviveAPowerFailure(t *testing.T) {
	disk := vfs.NewStrictMem()
	s := must(Open(storeDir, onDisk(disk)))
	appendAll(s, []raftyard.Record{record("old"), record("kept")}, "a=1", "a=2")
	appendAll(s, []raftyard.Record{{Key: []byte("old"), Deleted: true}}, "a=3")
	check(s.Sync())
	appendAll(s, []raftyard.Record{record("lost")}, "a=4")
	disk.SetIgnoreSyncs(true)
	check(s.Close())
	disk.ResetToSyncedState()
	expect(t, contents(newStore(t, disk)), "a=123 kept")
}

func TestASnapshotIgnoresLaterWritesAndIsInstalledAtomically(t *testing.T) {
	from, to := newStore(t, vfs.NewMem()), newStore(t, vfs.NewMem())
	appendAll(from, nil, "a=1", "b=2", "c=", "d=4")
	appendAll(to, []raftyard.Record{record("own")}, "a=x", "bb=x", "z=x")
	reader := must(from.Snapshot(raftyard.Range{Start: []byte("b"), End: []byte("d")})).Reader.(io.ReadCloser)
	defer reader.Close()
	appendAll(from, nil, "b=later", "cc=later")
	snapshot := must(io.ReadAll(iotest.OneByteReader(reader)))

	how := &raftyard.Install{Replaced: raftyard.Range{Start: []byte("b")}, Records: []raftyard.Record{record("new")}}
	for _, corrupt := range [][]byte{
		snapshot[:len(snapshot)-1], snapshot[:3], bytes.Repeat([]byte{0xff}, 8), bytes.Repeat(snapshot, 2),
		appendPair(nil, []byte("a"), nil),
	} {
		if install(to, how.Replaced, corrupt, how) == nil {
			t.Errorf("%q was installed", corrupt)
		}
	}
	expect(t, contents(to), "a=x bb=x z=x own")
	check(install(to, how.Replaced, snapshot, how))
	expect(t, contents(to), "a=x b=2 c= new own")
}

func TestMeasuringHalvesTheDataAndIgnoresTheRecords(t *testing.T) {
	s := newStore(t, vfs.NewMem())
	appendAll(s, []raftyard.Record{record("z")}, "a=1", "b=2", "c=3", "d=45678")
	for start, want := range map[string]string{"": `12 "d" true`, "d": `6 "" true`, "e": `0 "" false`} {
		keys := raftyard.Range{Start: []byte(start)}
		size, middle, err := s.Measure(keys)
		check(err)
		expect(t, fmt.Sprintf("%d %q %t", size, middle, must(s.HasData(keys))), want)
	}
}

func TestAnUncheckedCommandSeesItsWritesAndIsCutToItsPartition(t *testing.T) {
	s := newStore(t, vfs.NewMem())
	appendAll(s, nil, "a=1", "b=2", "z=3")
	partition := raftyard.Partition{Range: raftyard.Range{Start: []byte("b"), End: []byte("z")}}

	s.options.Apply = func(_ raftyard.Request, tx *Transaction) (visited []byte, _ error) {
		check(tx.Put([]byte("c"), nil))
		if must(tx.Get([]byte("c"))) == nil || must(tx.Get([]byte("d"))) != nil {
			t.Error("an empty value and a missing key look the same")
		}

		expectError(t, tx.Put([]byte("z"), nil), ErrOutsidePartition)
		expectError(t, tx.Delete([]byte("a")), ErrOutsidePartition)
		expectError(t, tx.Put([]byte("c"), make([]byte, PairBytesMax)), ErrTooLarge)

		visit := func(key, _ []byte) bool {
			visited = fmt.Appendf(visited, "%s ", key)
			return tx.Put(append(key, '+'), nil) == nil
		}
		check(tx.Scan(everything, raftyard.Forward, visit))
		check(tx.Delete([]byte("c")))
		check(tx.Scan(everything, raftyard.Backward, visit))
		check(tx.Scan(raftyard.PrefixRange([]byte("zz")), raftyard.Backward, visit))

		check(tx.DeleteRange(everything))
		return visited, tx.Scan(everything, raftyard.Forward, visit)
	}

	write(s, nil, func(b *batch) {
		expect(t, string(must(b.Apply(raftyard.Request{Partition: partition, Unchecked: true}))), "b c c+ b+ b ")
	})
	expect(t, contents(s), "a=1 z=3")

	_, err := s.Read(raftyard.Request{Key: []byte("a"), Partition: partition})
	expectError(t, err, raftyard.ErrStoreBadQuery)
}

func TestOnlyALargeRangeCostsARangeDeletion(t *testing.T) {
	s := newStore(t, vfs.NewMem())
	fill(s, 0, 1000, nil)

	write(s, nil, func(b *batch) {
		check(b.transaction.DeleteRange(between(0, 3)))
		check(b.transaction.DeleteRange(between(4, 999)))
		expect(t, fmt.Sprint(b.changes.Count(), must(b.transaction.Get(numbered(500))) == nil), "4 true")
	})
	expect(t, contents(s), "000003= 000999=")
}

func TestTrimmingAQueueCostsFewRangeDeletions(t *testing.T) {
	write(newStore(t, vfs.NewMem()), nil, func(b *batch) {
		for number := range 150 {
			check(b.transaction.Put(numbered(number), noise))
			check(b.transaction.DeleteRange(between(0, number)))
		}

		// Without any range deletion, each scan would have to pass all deleted pairs until a compaction.
		expect(t, fmt.Sprint(len(b.garbage.ranges)), "2")
	})
}

func TestALargeSnapshotReplacesAWiderRangeAndLeavesNoFiles(t *testing.T) {
	disk := vfs.NewMem()
	s := newStore(t, disk)
	appendAll(s, []raftyard.Record{record("old")}, "0=kept", "9=kept")

	s.staging.tableBytes = smallSnapshotBytesMax
	end := 100 + 2*largePairs
	write(s, nil, func(b *batch) {
		for number := 0; number < end+100; number++ {
			check(b.transaction.Put(successor(numbered(number)), nil))
		}
	})

	snapshot := encodePairs(100, end)
	records := []raftyard.Record{{Key: []byte("old"), Deleted: true}, record("new")}
	how := &raftyard.Install{Replaced: between(0, end+100), Records: records}
	if install(s, between(100, end), snapshot[:2*smallSnapshotBytesMax], how) == nil {
		t.Error("a truncated snapshot was installed")
	}
	check(install(s, between(100, end), snapshot, how))

	// Earlier releases have the same encoding.
	const header = "\x00\x00\x00\x01\x00\x00\x00\x04"
	expect(t, must(readSnapshot(s)), header+"0kept"+string(snapshot)+header+"9kept")
	expect(t, fmt.Sprint(must(s.Records())), fmt.Sprint(records[1:]))
	expect(t, fmt.Sprint(must(disk.List(s.staging.dir))), "[]")
}

func TestManySmallSnapshotsCreateNoTables(t *testing.T) {
	s := newStore(t, vfs.NewMem())
	for number := range 100 {
		keys := between(number, number+1)
		check(install(s, keys, encodePairs(number, number+1), &raftyard.Install{Replaced: keys}))
	}
	expect(t, fmt.Sprint(s.DB().Metrics().Total().NumFiles), "0")
}

func TestAPlainPebbleDatabaseCanBeUpgradedAndDowngraded(t *testing.T) {
	disk := vfs.NewMem()
	for round, want := range []string{"0=old r", "0=old 1=old a=new r"} {
		plain := must(pebble.Open(storeDir, &pebble.Options{FS: disk, Logger: DefaultPebbleOptions().Logger}))
		check(plain.Set(fmt.Appendf(nil, "\x00%d", round), []byte("old"), nil))
		check(plain.Flush())
		check(plain.Set([]byte("\x01r"), []byte("r"), nil))
		check(plain.Close())

		s := newStore(t, disk)
		expect(t, contents(s), want)
		appendAll(s, nil, "a=new")
		check(s.Close())
	}
}

func TestOpeningRejectsBadOptionsAndASecondUser(t *testing.T) {
	disk := vfs.NewMem()
	newStore(t, disk)

	for want, options := range map[string]Options{
		"Apply and Query": {},
		"another process": onDisk(disk),
		"DisableWAL":      onDisk(disk, func(options *pebble.Options) { options.DisableWAL = true }),
	} {
		if _, err := Open(storeDir, options); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("the error %q does not mention %q", err, want)
		}
	}
}

func TestTheDirectoryIsPrivate(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")

	for _, state := range []string{"new", "existing"} {
		check(must(Open(dir, onDisk(vfs.Default))).Close())
		expect(t, fmt.Sprint(state, must(os.Stat(dir)).Mode()), state+"drwx------")
		check(os.Chmod(dir, 0o755))
	}
}
