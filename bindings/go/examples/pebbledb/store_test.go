package main

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/vfs"

	"raftyard"
)

func TestOnlySyncedBatchesAndTheirRecordsSurviveAPowerFailure(t *testing.T) {
	disk := vfs.NewStrictMem()
	s := must(openStore("", &pebble.Options{FS: disk}))
	appendAll(s, []raftyard.Record{record("old"), record("kept")}, "a=1", "a=2")
	appendAll(s, []raftyard.Record{{Key: []byte("old"), Deleted: true}}, "a=3")
	check(s.Sync())
	appendAll(s, []raftyard.Record{record("lost")}, "a=4")
	disk.SetIgnoreSyncs(true)
	check(s.db.Close())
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

	install := &raftyard.Install{Replaced: raftyard.Range{Start: []byte("b")}, Records: []raftyard.Record{record("new")}}
	for _, corrupt := range [][]byte{snapshot[:len(snapshot)-1], snapshot[:3], bytes.Repeat([]byte{0xff}, 8)} {
		if to.install(bytes.NewReader(corrupt), install) == nil {
			t.Errorf("%q was installed", corrupt)
		}
	}
	expect(t, contents(to), "a=x bb=x z=x own")
	check(to.install(bytes.NewReader(snapshot), install))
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

func TestAnInvalidCommandGetsAResponseAndChangesNothing(t *testing.T) {
	s := newStore(t, vfs.NewMem())
	b, long := must(s.Begin()), bytes.Repeat([]byte{commandPut}, valueBytesMax+2)
	defer b.Close()
	for i, command := range []raftyard.Request{{}, {Data: []byte("?")}, {Data: long}, {Key: long, Data: long[:1]}} {
		if len(must(b.Apply(command))) == 0 {
			t.Errorf("command %d was accepted", i)
		}
	}
	check(b.Commit(nil))
	expect(t, contents(s), "")
}

// newStore also detects leaked iterators, because they make Close fail.
func newStore(t *testing.T, disk vfs.FS) *store {
	s := must(openStore("", &pebble.Options{FS: disk}))
	t.Cleanup(func() { check(s.db.Close()) })
	return s
}

func record(name string) raftyard.Record {
	return raftyard.Record{Key: []byte(name), Value: []byte(name)}
}

func appendAll(s *store, records []raftyard.Record, pairs ...string) {
	b := must(s.Begin())
	defer b.Close()
	for _, pair := range pairs {
		key, value, _ := strings.Cut(pair, "=")
		must(b.Apply(raftyard.Request{Key: []byte(key), Data: append([]byte{commandAppend}, value...)}))
	}
	check(b.Commit(records))
}

// contents lists the pairs, and then the records.
func contents(s *store) string {
	var all []string
	check(s.each(dataPrefix, raftyard.Range{}, func(key, value []byte) bool {
		all = append(all, fmt.Sprintf("%s=%s", key, value))
		return true
	}))
	for _, record := range must(s.Records()) {
		all = append(all, string(record.Value))
	}
	return strings.Join(all, " ")
}

func expect(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("got %.200q, want %.200q", got, want)
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
