package pebblestore

import (
	"errors"
	"fmt"
	"io"
	"math/rand"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/vfs"

	"raftyard"
)

const (
	storeDir   = "/node/data"
	valueBytes = 4096
	// A snapshot with this many pairs is ingested.
	largePairs = 300
)

var everything raftyard.Range

// onDisk has a command that appends its data to its key's value, and a query that returns the value.
func onDisk(disk vfs.FS, tunes ...func(*pebble.Options)) Options {
	return Options{
		Apply: func(command raftyard.Request, tx *Transaction) ([]byte, error) {
			// The store must fail the request although the errors are ignored.
			old, _ := tx.Get(command.Key)
			_ = tx.Put(command.Key, append(old, command.Data...))
			return nil, nil
		},
		Query: func(query raftyard.Request, view *View) ([]byte, error) { return view.Get(query.Key) },
		Tune: func(options *pebble.Options) {
			options.FS = disk
			for _, tune := range tunes {
				tune(options)
			}
		},
	}
}

func withoutCompactions(options *pebble.Options) { options.DisableAutomaticCompactions = true }

func withSmallMemtables(options *pebble.Options) { options.MemTableSize = 256 << 10 }

// newStore also detects leaked iterators, because they make Close fail.
func newStore(t *testing.T, disk vfs.FS, tunes ...func(*pebble.Options)) *Store {
	s := must(Open(storeDir, onDisk(disk, tunes...)))
	t.Cleanup(func() { check(s.Close()) })
	return s
}

func record(name string) raftyard.Record {
	return raftyard.Record{Key: []byte(name), Value: []byte(name)}
}

func numbered(number int) []byte {
	return fmt.Appendf(nil, "%06d", number)
}

func between(first, end int) raftyard.Range {
	return raftyard.Range{Start: numbered(first), End: numbered(end)}
}

var noise = func() []byte {
	value := make([]byte, valueBytes)
	must(rand.New(rand.NewSource(1)).Read(value))
	return value
}()

func write(s *Store, records []raftyard.Record, change func(*batch)) {
	b := newBatch(s)
	defer b.Close()

	change(b)
	check(b.Commit(records))
}

func appendAll(s *Store, records []raftyard.Record, pairs ...string) {
	write(s, records, func(b *batch) {
		for _, pair := range pairs {
			key, value, _ := strings.Cut(pair, "=")
			must(b.Apply(raftyard.Request{Key: []byte(key), Data: []byte(value)}))
		}
	})
}

func fill(s *Store, first, end int, value []byte) {
	write(s, nil, func(b *batch) {
		for number := first; number < end; number++ {
			check(b.transaction.Put(numbered(number), value))
		}
	})
}

func clearRange(s *Store, keys raftyard.Range) {
	write(s, nil, func(b *batch) { check(b.Clear(keys)) })
}

func encodePairs(first, end int) (snapshot []byte) {
	for number := first; number < end; number++ {
		snapshot = appendPair(snapshot, numbered(number), noise)
	}
	return snapshot
}

func install(s *Store, keys raftyard.Range, snapshot []byte, how *raftyard.Install) error {
	sink := must(s.Restore(keys))
	defer sink.Close()

	for len(snapshot) > 0 {
		count, err := sink.Writer.Write(snapshot[:min(len(snapshot), 100_003)])
		if err != nil {
			return err
		}
		snapshot = snapshot[count:]
	}
	return sink.Finish(how)
}

func readSnapshot(s *Store) (string, error) {
	reader := must(s.Snapshot(everything)).Reader.(io.ReadCloser)
	defer reader.Close()

	var data strings.Builder
	_, err := io.Copy(&data, reader)
	return data.String(), err
}

// contents lists the pairs with the start of their values, and then the records.
func contents(s *Store) string {
	var all []string
	check(s.ScanPairs(everything, raftyard.Forward, func(key, value []byte) bool {
		all = append(all, fmt.Sprintf("%s=%.16s", key, value))
		return true
	}))

	for _, record := range must(s.Records()) {
		all = append(all, string(record.Value))
	}
	return strings.Join(all, " ")
}

func eventually(t *testing.T, goal string, isReached func() bool) {
	t.Helper()
	for deadline := time.Now().Add(3 * time.Minute); !isReached(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting until", goal)
		}
	}
}

func expectError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("got the error %v, want %v", got, want)
	}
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
