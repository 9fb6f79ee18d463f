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
	var engine, node series
	for round := range rounds {
		inTemporaryDir(b.dir, func(dir string) { engine.add(runEngine(dir, b.length)) })
		inTemporaryDir(b.dir, func(dir string) { node.add(runNode(dir, b.length)) })
		log.Printf("round %d of %d: engine %.0f, node %.0f", round+1, rounds, engine.rates[round], node.rates[round])
	}

	report("engine_per_s", median(engine.rates))
	report("node_per_s", median(node.rates))
	report("throughput_ratio", median(node.rates)/median(engine.rates))
	report("engine_cpu_us", median(engine.costs))
	report("node_cpu_us", median(node.costs))
}

// A series has the writes per second and the CPU microseconds per write of each round.
type series struct{ rates, costs []float64 }

func (s *series) add(rate, cost float64) {
	s.rates = append(s.rates, rate)
	s.costs = append(s.costs, cost)
}

func median(values []float64) float64 {
	slices.Sort(values)
	return values[len(values)/2]
}

// runEngine measures Pebble with the store's settings, but without the store.
func runEngine(dir string, length time.Duration) (rate, cost float64) {
	db := must(pebble.Open(dir, pebblestore.DefaultPebbleOptions()))
	defer db.Close()

	load := startWorkload()
	for time.Since(load.start) < length {
		batch := db.NewBatch()
		for range inFlight {
			key, value := load.next()
			check(batch.Set(key, value, nil))
		}

		check(batch.Commit(pebble.Sync))
		check(batch.Close())
	}
	return load.finish()
}

func runNode(dir string, length time.Duration) (rate, cost float64) {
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

	load := startWorkload()
	for time.Since(load.start) < length {
		for range inFlight {
			slots <- struct{}{}
			key, value := load.next()
			check(node.ProposeAsync(key, value, done))
		}
	}

	// Taking every slot waits for the remaining writes.
	for range inFlight {
		slots <- struct{}{}
	}
	return load.finish()
}

// A workload has scattered keys and random values.
type workload struct {
	start    time.Time
	startCPU time.Duration
	writes   uint64
	key      []byte
	value    [smallValueBytes]byte
}

func startWorkload() *workload {
	return &workload{start: time.Now(), startCPU: cpuTime()}
}

func (w *workload) next() (key, value []byte) {
	w.writes++
	w.key = appendKey(w.key[:0], measured, w.writes*2_654_435_761%distinctKeys)
	randomize(w.value[:])
	return w.key, w.value[:]
}

func (w *workload) finish() (rate, cost float64) {
	writes := float64(w.writes)
	cpu := cpuTime() - w.startCPU
	return writes / time.Since(w.start).Seconds(), float64(cpu.Microseconds()) / writes
}
