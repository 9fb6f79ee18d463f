package load

import (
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
)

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
	var writers sync.WaitGroup
	for group, records := range contents {
		commands := slices.Collect(slices.Chunk(records, preloadRecordsPerWrite*RecordBytes))
		writes += len(commands)

		writers.Go(func() {
			for _, command := range commands {
				if failures[group] = w.cluster.Write(group, command); failures[group] != nil {
					return
				}
			}
		})
	}

	writers.Wait()
	return writes, errors.Join(failures...)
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
