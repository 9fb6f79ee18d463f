package load

import (
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"sync/atomic"
)

// Reader is implemented by a Cluster that supports --reads.
type Reader interface {
	// Read is a linearizable read of the number of writes that a group has applied.
	Read(group int) (uint64, error)
}

// workload chooses the operations of all clients, and counts stale and wrong reads.
type workload struct {
	cluster      Cluster
	reader       Reader
	store        Store
	groups       int
	records      uint64
	readsPercent int
	// acknowledged counts the writes of each group, but only in a load with reads and without records.
	acknowledged []atomic.Uint64
	staleReads   atomic.Uint64
	wrongReads   atomic.Uint64
}

func newWorkload(cluster Cluster, options Options) (*workload, error) {
	reader, canRead := cluster.(Reader)
	if options.ReadsPercent > 0 && !canRead {
		return nil, errors.New("this rival runs only writes; remove --reads")
	}

	store, canStore := cluster.(Store)
	if options.Records > 0 && !canStore {
		return nil, errors.New("this rival cannot keep records; remove --records")
	}

	return &workload{
		cluster:      cluster,
		reader:       reader,
		store:        store,
		groups:       options.Groups,
		records:      options.Records,
		readsPercent: options.ReadsPercent,
		acknowledged: make([]atomic.Uint64, options.Groups),
	}, nil
}

// runOne reads or writes a random record, or a random group if there are no records.
func (w *workload) runOne() (isRead bool, err error) {
	isRead = rand.IntN(100) < w.readsPercent
	if w.records > 0 {
		return isRead, w.runOnRecord(isRead)
	}

	group := rand.IntN(w.groups)
	if isRead {
		return true, w.read(group)
	}

	err = w.cluster.Write(group, appendRandomValue(make([]byte, 0, ValueBytes)))
	if err == nil && w.readsPercent > 0 {
		w.acknowledged[group].Add(1)
	}
	return false, err
}

func (w *workload) read(group int) error {
	expected := w.acknowledged[group].Load()
	applied, err := w.reader.Read(group)
	if err == nil && applied < expected {
		w.staleReads.Add(1)
	}
	return err
}

// appendRandomValue appends incompressible bytes, so that every log writes the full value.
func appendRandomValue(buffer []byte) []byte {
	for range ValueBytes / 8 {
		buffer = binary.LittleEndian.AppendUint64(buffer, rand.Uint64())
	}
	return buffer
}
