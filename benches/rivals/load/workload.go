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

// workload chooses the operations of all clients, and counts stale reads.
type workload struct {
	cluster      Cluster
	reader       Reader
	readsPercent int
	// acknowledged counts the writes of each group, but only in a load with reads.
	acknowledged []atomic.Uint64
	staleReads   atomic.Uint64
}

func newWorkload(cluster Cluster, options Options) (*workload, error) {
	reader, canRead := cluster.(Reader)
	if options.ReadsPercent > 0 && !canRead {
		return nil, errors.New("this rival runs only writes; remove --reads")
	}

	acknowledged := make([]atomic.Uint64, options.Groups)
	return &workload{cluster: cluster, reader: reader, readsPercent: options.ReadsPercent, acknowledged: acknowledged}, nil
}

// runOne reads or writes a random group.
func (w *workload) runOne() (isRead bool, err error) {
	group := rand.IntN(len(w.acknowledged))
	if rand.IntN(100) < w.readsPercent {
		return true, w.read(group)
	}

	err = w.cluster.Write(group, randomValue())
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

// randomValue returns incompressible bytes, so that every log writes the full value.
func randomValue() []byte {
	value := make([]byte, 0, ValueBytes)
	for len(value) < ValueBytes {
		value = binary.LittleEndian.AppendUint64(value, rand.Uint64())
	}
	return value
}
