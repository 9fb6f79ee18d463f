package pebblestore

import (
	"context"
	"flag"
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/vfs"

	"raftyard"
	"raftyard/internal/loopback"
)

var (
	firstSeed = flag.Int64("seed", 1, "the first seed of the power failures and of the conformance kit")
	seeds     = flag.Int64("seeds", 1, "the number of seeds for the power failures")
)

func TestAPowerFailureLeavesAPrefixThatHasAllSyncedWrites(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		random := rand.New(rand.NewSource(seed))
		disk := vfs.NewStrictMem()

		allowed := []string{""}
		for failure := range 4 {
			var recovered string
			previous := allowed
			if recovered, allowed = runUntilPowerFails(disk, random); !slices.Contains(previous, recovered) {
				t.Fatalf("seed %d has recovered a wrong state after %d power failures", seed, failure)
			}
		}
	}
}

// runUntilPowerFails returns the state after opening, and the states that the next recovery may find. The power fails
// before a random fsync, which may be part of the recovery.
func runUntilPowerFails(memory *vfs.MemFS, random *rand.Rand) (recovered string, allowed []string) {
	var syncsLeft atomic.Int64
	syncsLeft.Store(random.Int63n(120))
	disk := &faultyDisk{FS: memory, beforeSync: func() {
		if syncsLeft.Add(-1) < 0 {
			memory.SetIgnoreSyncs(true)
		}
	}}

	s := must(Open(storeDir, onDisk(disk, withSmallMemtables)))
	recovered = contents(s)
	allowed = []string{recovered}

	for syncsLeft.Load() >= 0 {
		changeRandomly(s, random)
		allowed = append(allowed, contents(s))

		if random.Intn(3) == 0 {
			if check(s.Sync()); syncsLeft.Load() >= 0 {
				allowed = allowed[len(allowed)-1:]
			}
		}
	}

	check(s.Close())
	memory.ResetToSyncedState()
	memory.SetIgnoreSyncs(false)
	return recovered, allowed
}

func changeRandomly(s *Store, random *rand.Rand) {
	first := random.Intn(3 * largePairs)
	end := first + []int{3, 30, largePairs}[random.Intn(3)]
	keys := between(first, end)
	name := fmt.Sprint(random.Int31())
	records := []raftyard.Record{record(name)}

	switch random.Intn(4) {
	case 0:
		check(install(s, keys, encodePairs(first, end), &raftyard.Install{Replaced: keys, Records: records}))
	case 1:
		write(s, records, func(b *batch) { check(b.Clear(keys)) })
	case 2:
		fill(s, first, end, append([]byte(name), noise[:500]...))
	default:
		appendAll(s, records, fmt.Sprintf("%s=%s", keys.Start, name), fmt.Sprintf("%s=%s", keys.End, name))
	}
}

func TestAnIngestedSnapshotNeverOutlivesAnEarlierBatch(t *testing.T) {
	disk := vfs.NewStrictMem()
	s := newStore(t, disk)
	appendAll(s, nil, "earlier=1")
	keys := between(0, largePairs)
	check(install(s, keys, encodePairs(0, largePairs), &raftyard.Install{Replaced: keys}))
	want := contents(s)

	disk.SetIgnoreSyncs(true)
	check(s.Close())
	disk.ResetToSyncedState()
	expect(t, contents(newStore(t, disk)), want)
}

func TestWritesResumeAfterTheDiskWasFull(t *testing.T) {
	t.Parallel()
	disk := &faultyDisk{FS: vfs.NewMem()}
	address := must(loopback.Addresses(1))[0]
	config := raftyard.Config{ID: 1, Dir: t.TempDir(), Listen: address, Peers: []raftyard.Peer{{ID: 1, Address: address}}}
	config.Options = raftyard.Options{"segment_bytes": "4MiB"}
	node := must(OpenCluster(config, onDisk(disk)))

	appendOnce := func(text string) {
		eventually(t, "a write succeeds", func() bool {
			_, err := node.ProposeWithID(context.Background(), []byte(text), []byte("key"), []byte(text))
			return err == nil
		})
	}

	for _, files := range []string{".log", "MANIFEST", ".sst", "synced"} {
		appendOnce(files)
		disk.fullFor.Store(&files)

		flushed := make(chan error)
		go func() { flushed <- node.Store.DB().Flush() }()
		<-node.Store.db.fullDisk.isFull

		disk.fullFor.Store(nil)
		check(<-flushed)
	}

	appendOnce("!")
	check(node.Close())

	s := must(Open(disk.PathJoin(config.Dir, "data"), onDisk(disk)))
	defer s.Close()
	expect(t, string(must(s.Read(raftyard.Request{Key: []byte("key")}))), ".logMANIFEST.sstsynced!")
}

func TestAFullDiskFailsASnapshotAndDoesNotBlockClose(t *testing.T) {
	disk := &faultyDisk{FS: vfs.NewMem()}
	s := newStore(t, disk)
	disk.fullFor.Store(new(string))

	appendAll(s, nil, "a=1")
	expectError(t, install(s, everything, encodePairs(0, largePairs), &raftyard.Install{}), raftyard.ErrStoreNoSpace)
	expectError(t, s.Close(), raftyard.ErrStoreNoSpace)

	disk.fullFor.Store(nil)
	<-s.closed
	expect(t, contents(newStore(t, disk)), "a=1")
}

type faultyDisk struct {
	vfs.FS
	beforeSync func()
	// The disk is full for the paths that contain this text.
	fullFor atomic.Pointer[string]
}

func (d *faultyDisk) isFull(path string) bool {
	text := d.fullFor.Load()
	return text != nil && strings.Contains(path, *text)
}

func (d *faultyDisk) Create(path string) (vfs.File, error) {
	if d.isFull(path) {
		return nil, syscall.ENOSPC
	}

	file, err := d.FS.Create(path)
	return faultyFile{file, d, path}, err
}

func (d *faultyDisk) Rename(from, to string) error {
	if d.isFull(to) {
		return syscall.ENOSPC
	}
	return d.FS.Rename(from, to)
}

func (d *faultyDisk) OpenDir(path string) (vfs.File, error) {
	file, err := d.FS.OpenDir(path)
	return faultyFile{file, d, path}, err
}

type faultyFile struct {
	vfs.File
	disk *faultyDisk
	path string
}

func (f faultyFile) Write(data []byte) (int, error) {
	if f.disk.isFull(f.path) {
		return must(f.File.Write(data[:len(data)/2])), syscall.ENOSPC
	}
	return f.File.Write(data)
}

func (f faultyFile) Sync() error {
	if f.disk.beforeSync != nil {
		f.disk.beforeSync()
	}
	return f.File.Sync()
}

func (f faultyFile) SyncData() error {
	return f.Sync()
}
