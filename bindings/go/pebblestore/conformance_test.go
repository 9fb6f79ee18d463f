package pebblestore

import (
	"bytes"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/vfs"

	"raftyard"
)

func TestTheStoreFollowsTheStorageContract(t *testing.T) {
	t.Parallel()
	var disks sync.Map
	diskOf := func(dir string) *vfs.MemFS {
		disk, _ := disks.LoadOrStore(dir, vfs.NewStrictMem())
		return disk.(*vfs.MemFS)
	}

	fixture := raftyard.Fixture{
		OpenPartitionStore: func(dir string) (raftyard.PartitionStore, error) {
			disk := diskOf(dir)
			disk.ResetToSyncedState()
			disk.SetIgnoreSyncs(false)

			options := onDisk(disk)
			options.Apply = applyNumber
			options.UnitLength = func(key []byte) int { return bytes.IndexByte(key, '/') + 1 }
			return Open(dir, options)
		},
		LosePower: func(dir string) error {
			diskOf(dir).SetIgnoreSyncs(true)
			return nil
		},
		ConcurrentBatches: true,
		ReuseBuffers:      true,
	}

	if report, err := fixture.Check(uint64(*firstSeed)); err != nil || strings.Contains(report, "skipped") {
		t.Fatal(report, err)
	}
}

// applyNumber responds with the key's old value. The number in the command chooses the change.
func applyNumber(command raftyard.Request, tx *Transaction) ([]byte, error) {
	old, err := tx.Get(command.Key)
	if err != nil {
		return nil, err
	}

	switch number, _ := strconv.Atoi(string(command.Data)); number % 8 {
	case 0:
		return old, tx.Delete(command.Key)
	case 1:
		return old, tx.DeleteRange(raftyard.Range{Start: command.Key, End: successor(command.Key)})
	case 2:
		return old, tx.Put(command.Key, command.Data)
	}
	return old, tx.Put(command.Key, append(old, command.Data...))
}
