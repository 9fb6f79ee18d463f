package load

import (
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
)

const (
	// KeyBytes is the size of a record's key.
	KeyBytes = 16
	// RecordBytes is the size of a key with its value.
	RecordBytes = KeyBytes + ValueBytes

	// The rest of a value is a checksum of these bytes and of the key.
	payloadBytes = ValueBytes - crc32.Size
	// With one record per write, preloading 1,000 groups would take longer than all windows.
	preloadRecordsPerWrite = 100
	// More writers would fill the write buffers of a rival's log, which would slow the first window.
	preloadWritersMax = 16
)

// ErrBusy is the error of a Write that the rival has rejected as backpressure. The write has had no effect.
var ErrBusy = errors.New("the rival is busy")

// Store is implemented by a Cluster that supports --records. Its Write then receives one or more records, each of
// which is a key followed by its value.
type Store interface {
	// Get is a linearizable read. It returns nil for a missing key.
	Get(group int, key []byte) ([]byte, error)
}

// preload writes every record once, and returns the number of writes that this took.
func (w *workload) preload() (int, error) {
	contents := make([][]byte, w.groups)
	for record := range w.records {
		group, key := w.locate(record)
		contents[group] = append(contents[group], withNewValue(key)...)
	}

	writes := 0
	failures := make([]error, w.groups)
	slots := make(chan struct{}, preloadWritersMax)
	var writers sync.WaitGroup
	for group, records := range contents {
		commands := slices.Collect(slices.Chunk(records, preloadRecordsPerWrite*RecordBytes))
		writes += len(commands)

		slots <- struct{}{}
		writers.Go(func() {
			failures[group] = w.writeAll(group, commands)
			<-slots
		})
	}

	writers.Wait()
	return writes, errors.Join(failures...)
}

// writeAll yields to backpressure, because a bulk load can outrun the flushes of a rival's log. Other errors are final.
func (w *workload) writeAll(group int, commands [][]byte) error {
	for _, command := range commands {
		var outcome error
		timeout := Await("an idle rival", func() error {
			if outcome = w.cluster.Write(group, command); errors.Is(outcome, ErrBusy) {
				return outcome
			}
			return nil
		})

		if err := cmp.Or(timeout, outcome); err != nil {
			return err
		}
	}
	return nil
}

// runOnRecord reads or replaces a random record.
func (w *workload) runOnRecord(isRead bool) error {
	group, key := w.locate(rand.Uint64N(w.records))
	if !isRead {
		return w.cluster.Write(group, withNewValue(key))
	}

	value, err := w.store.Get(group, key)
	if err == nil && !isValueOf(key, value) {
		w.wrongReads.Add(1)
	}
	return err
}

// locate scatters the records over the key space, of which each group owns an equal range.
func (w *workload) locate(record uint64) (group int, key []byte) {
	position := rand.NewPCG(record, record).Uint64()

	key = make([]byte, KeyBytes, RecordBytes)
	binary.BigEndian.PutUint64(key, position)
	binary.BigEndian.PutUint64(key[8:], record)

	rangeWidth := math.MaxUint64 / uint64(w.groups)
	return int(min(position/rangeWidth, uint64(w.groups-1))), key
}

func withNewValue(key []byte) []byte {
	record := appendRandomValue(key)
	value := record[KeyBytes:]

	binary.LittleEndian.PutUint32(value[payloadBytes:], checksum(key, value))
	return record
}

func isValueOf(key, value []byte) bool {
	return len(value) == ValueBytes && binary.LittleEndian.Uint32(value[payloadBytes:]) == checksum(key, value)
}

func checksum(key, value []byte) uint32 {
	return crc32.Update(crc32.ChecksumIEEE(key), crc32.IEEETable, value[:payloadBytes])
}
