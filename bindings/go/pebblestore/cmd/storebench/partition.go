package main

import (
	"encoding/binary"
	"io"
	"log"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"raftyard"
	"raftyard/pebblestore"
)

const (
	valueBytes = 1024
	pairBytes  = 16 + valueBytes
	batchPairs = 1024
	// The measured partition lies between two small partitions.
	measured       = 1
	neighbourPairs = 256
	recentPairs    = 4096

	freedPercentGoal = 80
	freeingTimeMax   = time.Minute
	pollPause        = 100 * time.Millisecond
)

var (
	measuredKeys = raftyard.Range{Start: appendKey(nil, measured, 0), End: appendKey(nil, measured+1, 0)}
	position     = []raftyard.Record{{Key: []byte("position"), Value: []byte("1")}}
)

func (b bench) transfer() {
	store := b.filledStore()
	file := must(os.Create(filepath.Join(b.dir, "snapshot")))
	defer file.Close()

	report("send_mib", additionalMiB(func() {
		reader := must(store.Snapshot(measuredKeys)).Reader.(io.ReadCloser)
		must(io.Copy(file, reader))
		check(reader.Close())
	}))

	check(file.Sync())
	must(file.Seek(0, io.SeekStart))
	store = b.reopen(store)
	defer store.Close()

	report("install_mib", additionalMiB(func() {
		start := time.Now()
		sink := must(store.Restore(measuredKeys))
		defer sink.Close()
		must(io.Copy(sink.Writer, file))
		receiving := time.Since(start)

		fill(store, measured+1, recentPairs)
		start = time.Now()
		check(sink.Finish(&raftyard.Install{Replaced: measuredKeys, Records: position}))
		finishing := time.Since(start)

		report("install_s", (receiving + finishing).Seconds())
		report("finish_ms", finishing.Seconds()*1000)
	}))
}

func (b bench) measure() {
	store := b.filledStore()
	defer store.Close()

	before := processFigure("io", "rchar")
	size, _, err := store.Measure(measuredKeys)
	check(err)

	truth := float64(b.pairs * pairBytes)
	report("measure_read_percent", (processFigure("io", "rchar")-before)/truth*100)
	report("measure_error_percent", math.Abs(float64(size)/truth-1)*100)
}

func (b bench) space() {
	store := b.filledStore()
	defer store.Close()
	before := allocatedBytes(b.dir)

	start := time.Now()
	batch := must(store.Begin())
	check(batch.Clear(measuredKeys))
	check(batch.Commit(position))
	check(batch.Close())

	var percent float64
	for percent < freedPercentGoal && time.Since(start) < freeingTimeMax {
		time.Sleep(pollPause)
		percent = (before - allocatedBytes(b.dir)) / float64(b.pairs*pairBytes) * 100
	}

	report("freed_percent", percent)
	report("freed_s", time.Since(start).Seconds())
}

func (b bench) filledStore() *pebblestore.Store {
	log.Println("writing", b.pairs, "pairs")
	store := must(pebblestore.Open(filepath.Join(b.dir, "data"), storeOptions))
	fill(store, measured-1, neighbourPairs)
	fill(store, measured, b.pairs)
	fill(store, measured+1, neighbourPairs)

	check(store.DB().Flush())
	return b.reopen(store)
}

// reopen returns an idle store with an empty cache.
func (b bench) reopen(store *pebblestore.Store) *pebblestore.Store {
	awaitCompactions(store)
	check(store.Close())

	store = must(pebblestore.Open(filepath.Join(b.dir, "data"), storeOptions))
	awaitCompactions(store)
	return store
}

func awaitCompactions(store *pebblestore.Store) {
	for isBusy := true; isBusy; isBusy = store.DB().Metrics().Compact.NumInProgress > 0 {
		time.Sleep(pollPause)
	}
}

func fill(store *pebblestore.Store, partition, pairs uint64) {
	value := make([]byte, valueBytes)
	for first := uint64(0); first < pairs; first += batchPairs {
		batch := must(store.Begin())
		for number := first; number < min(first+batchPairs, pairs); number++ {
			randomize(value)
			must(batch.Apply(raftyard.Request{Key: appendKey(nil, partition, number), Data: value}))
		}

		check(batch.Commit(position))
		check(batch.Close())
	}
}

func randomize(value []byte) {
	for ; len(value) > 0; value = value[8:] {
		binary.LittleEndian.PutUint64(value, rand.Uint64())
	}
}
