package main

import (
	"context"
	"log"
	"slices"
	"time"

	"github.com/cockroachdb/pebble"

	"raftyard"
	"raftyard/internal/loopback"
	"raftyard/pebblestore"
)

const (
	rounds          = 3
	inFlight        = 1024
	distinctKeys    = 1_000_000
	smallValueBytes = 128
)

// Each run has a new database, so that no run pays for the compactions of another.
func (b bench) throughput() {
	var engine, node [rounds]float64
	for round := range engine {
		inTemporaryDir(b.dir, func(dir string) { engine[round] = engineRate(dir, b.length) })
		inTemporaryDir(b.dir, func(dir string) { node[round] = nodeRate(dir, b.length) })
		log.Printf("round %d of %d: engine %.0f, node %.0f", round+1, rounds, engine[round], node[round])
	}

	slices.Sort(engine[:])
	slices.Sort(node[:])
	report("engine_per_s", engine[rounds/2])
	report("node_per_s", node[rounds/2])
	report("throughput_ratio", node[rounds/2]/engine[rounds/2])
}

// engineRate measures Pebble with the store's settings, but without the store.
func engineRate(dir string, length time.Duration) float64 {
	db := must(pebble.Open(dir, pebblestore.DefaultPebbleOptions()))
	defer db.Close()

	load := workload{start: time.Now()}
	for time.Since(load.start) < length {
		batch := db.NewBatch()
		for count := 0; count < inFlight; count++ {
			key, value := load.next()
			check(batch.Set(key, value, nil))
		}

		check(batch.Commit(pebble.Sync))
		check(batch.Close())
	}
	return load.rate()
}

func nodeRate(dir string, length time.Duration) float64 {
	address := must(loopback.Addresses(1))[0]
	config := raftyard.Config{ID: 1, Dir: dir, Listen: address, Peers: []raftyard.Peer{{ID: 1, Address: address}}}
	node := must(pebblestore.OpenCluster(config, storeOptions))
	defer node.Close()

	// The first write waits for the election.
	must(node.Propose(context.Background(), nil, nil))

	slots := make(chan struct{}, inFlight)
	done := func(_ []byte, err error) {
		check(err)
		<-slots
	}

	load := workload{start: time.Now()}
	for time.Since(load.start) < length {
		for count := 0; count < inFlight; count++ {
			slots <- struct{}{}
			key, value := load.next()
			check(node.ProposeAsync(key, value, done))
		}
	}

	// Taking every slot waits for the remaining writes.
	for count := 0; count < inFlight; count++ {
		slots <- struct{}{}
	}
	return load.rate()
}

// A workload has scattered keys and random values.
type workload struct {
	start  time.Time
	writes uint64
	key    []byte
	value  [smallValueBytes]byte
}

func (w *workload) next() (key, value []byte) {
	w.writes++
	w.key = appendKey(w.key[:0], measured, w.writes*2_654_435_761%distinctKeys)
	randomize(w.value[:])
	return w.key, w.value[:]
}

func (w *workload) rate() float64 {
	return float64(w.writes) / time.Since(w.start).Seconds()
}
