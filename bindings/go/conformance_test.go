package raftyard_test

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"raftyard"
)

// fewKeys returns only a few keys, because a mapStore copies all its data for each query.
func fewKeys(number uint64) []byte { return fmt.Append(nil, number%20) }

// A countedMapStore counts its open instances.
type countedMapStore struct {
	*mapStore
	open *atomic.Int64
}

func (s countedMapStore) Close() error {
	s.open.Add(-1)
	return nil
}

// A discardingStore installs only the records of a snapshot.
type discardingStore struct{ *mapStore }

func (s discardingStore) Restore(raftyard.Range) (raftyard.Sink, error) {
	return raftyard.Spool("", func(_ io.Reader, install *raftyard.Install) error {
		batch := must(s.Begin())
		return errors.Join(batch.Commit(install.Records), batch.Close())
	})
}

func TestTheKitClosesAPartitionStoreAndFindsItsLostWrites(t *testing.T) {
	t.Parallel()
	var disks sync.Map
	var open atomic.Int64
	fixture := raftyard.Fixture{Key: fewKeys, OpenPartitionStore: func(directory string) (raftyard.PartitionStore, error) {
		open.Add(1)
		disk, _ := disks.LoadOrStore(directory, newMapStore())
		return countedMapStore{disk.(*mapStore), &open}, nil
	}}

	equal(t, strings.Contains(must(fixture.Check(1)), "skipped: power failures"), true)
	equal(t, open.Load(), 0)

	fixture.LosePower = func(directory string) error {
		disks.Delete(directory)
		return nil
	}
	failsWith(t, errorOf(fixture.Check(1)), raftyard.ErrMachineFailed, "broken rule: 3.")
}

func TestTheKitRejectsAStoreThatDiscardsSnapshots(t *testing.T) {
	t.Parallel()
	fixture := raftyard.Fixture{Key: fewKeys, InMemory: true, OpenPartitionStore: func(string) (raftyard.PartitionStore, error) {
		return discardingStore{newMapStore()}, nil
	}}

	failsWith(t, errorOf(fixture.Check(1)), raftyard.ErrMachineFailed, "broken rule: 6.")
}

func TestTheKitChecksAStoreWhoseSnapshotsAreFiles(t *testing.T) {
	t.Parallel()
	fixture := raftyard.Fixture{Key: fewKeys, InMemory: true, ConcurrentBatches: true}
	fixture.OpenStore = func(directory string) (raftyard.Store, error) {
		staging, err := raftyard.NewStaging(directory + "/staging")
		return &textStore{dir: directory, staging: staging}, err
	}

	report := must(fixture.Check(1))
	equal(t, strings.Contains(report, "snapshots") || strings.Contains(report, "concurrent batches"), false)

	fixture.Command = func([]byte, uint64) []byte { return []byte("fail") }
	failsWith(t, errorOf(fixture.Check(1)), raftyard.ErrMachineFailed, "broken rule: 7.")
}

func TestTheKitChecksAnEngine(t *testing.T) {
	t.Parallel()
	fixture := raftyard.Fixture{Key: fewKeys, OpenEngine: func(string, uint64) (raftyard.Engine, error) {
		return &textEngine{calls: new(journal)}, nil
	}}
	must(fixture.Check(1))

	// This query shows the boundaries between the commands, which the engine's snapshots lose.
	fixture.Query = func([]byte) []byte { return []byte("+") }
	failsWith(t, errorOf(fixture.Check(1)), raftyard.ErrMachineFailed, "broken rule: 6.")

	fixture.Query = func([]byte) []byte { panic("no query") }
	failsWith(t, errorOf(fixture.Check(1)), raftyard.ErrMachineFailed, "panic: no query")
	failsWith(t, errorOf(raftyard.Fixture{}.Check(1)), raftyard.ErrInvalidArgument, "exactly one")
}
