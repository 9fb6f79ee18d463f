package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"math"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble"

	"raftyard"
	"raftyard/internal/loopback"
	"raftyard/pebblestore"
)

const (
	mebibyte = 1 << 20
	// Maximum number of bytes in the values that are in flight. Pebble alone fsyncs after this much.
	windowBytes    = 16 * mebibyte
	rateStep       = 16 * inFlight
	shortScanPairs = 50
	// The store adds a cache of this size to DefaultPebbleOptions.
	storeCacheBytes = 32 * mebibyte

	featurePartitions = 48
	backupPartitions  = 10_000
	settlingTimeMax   = 30 * time.Minute
	statusPause       = 500 * time.Millisecond
)

// A target is a node or Pebble alone. Each change is durable when its method returns.
type target interface {
	// settle waits for the background work of a new target.
	settle()
	put(count uint64, key keySource, values [][]byte)
	get(count uint64, key keySource, valueBytes int)
	countPairs(keys raftyard.Range, limit int) uint64
	deleteRange(keys raftyard.Range)
	Close() error
}

type keySource func(number uint64) []byte

// A targetKind has the prefix of the target's figures.
type targetKind struct {
	prefix string
	open   func(dir string) target
}

var targetKinds = []targetKind{
	{"engine_", func(dir string) target { return openEngine(dir) }},
	{"node_", func(dir string) target { return openNode(dir, featurePartitions) }},
}

// features times each feature with the same data on Pebble alone and through a node with default settings.
func (b bench) features() {
	workloads := []func(bench, targetKind){
		func(b bench, kind targetKind) { b.largeValues(kind, "64k", 64<<10) },
		func(b bench, kind targetKind) { b.largeValues(kind, "1m", mebibyte) },
		bench.hotKey,
		bench.storedPairs,
	}

	for _, run := range workloads {
		for _, kind := range targetKinds {
			inTemporaryDir(b.dir, func(dir string) { run(bench{dir, b.pairs, b.length}, kind) })
		}
	}
}

// backup backs up, restarts and restores many partitions. The baseline is a durable copy of the backup's file.
func (b bench) backup() {
	file := filepath.Join(b.dir, "backup")
	startSource := func() nodeTarget {
		node := openNode(filepath.Join(b.dir, "source"), backupPartitions)
		node.settle()
		return node
	}

	source := startSource()
	source.put(b.pairs, scatteredKey, randomValues(valueBytes))
	reportTime("backup_s", func() { must(source.Backup(context.Background(), file)) })
	check(source.Close())

	reportTime("backup_copy_s", func() { copyDurably(file, filepath.Join(b.dir, "copy")) })
	reportTime("backup_restart_s", func() { source = startSource() })
	check(source.Close())

	restored := openNode(filepath.Join(b.dir, "target"), featurePartitions)
	restored.settle()
	reportTime("restore_s", func() { must(restored.Restore(context.Background(), file)) })
	expectPairs(restored, raftyard.Range{}, b.pairs)
	check(restored.Close())
}

func (b bench) largeValues(kind targetKind, name string, size int) {
	t := kind.open(b.dir)
	t.settle()

	values := randomValues(size)
	count := (b.pairs*pairBytes + uint64(size) - 1) / uint64(size)
	total := count * uint64(size)

	reportSpeed(kind.prefix+"put_"+name, total, func() { t.put(count, scatteredKey, values) })
	reportSpeed(kind.prefix+"get_"+name, total, func() { t.get(count, scatteredKey, size) })
	check(t.Close())
}

func (b bench) hotKey(kind targetKind) {
	t := kind.open(b.dir)
	t.settle()

	hot := scatteredKey(0)
	key := func(uint64) []byte { return hot }
	values := randomValues(smallValueBytes)[:1]

	b.reportRate(kind.prefix+"put_hot", rateStep, func(uint64) { t.put(rateStep, key, values) })
	b.reportRate(kind.prefix+"get_hot", rateStep, func(uint64) { t.get(rateStep, key, smallValueBytes) })
	check(t.Close())
}

// The restart empties Pebble's cache. The files stay in the page cache.
func (b bench) storedPairs(kind targetKind) {
	t := kind.open(b.dir)
	t.settle()
	t.put(b.pairs, scatteredKey, randomValues(valueBytes))
	check(t.Close())

	reportTime(kind.prefix+"startup_s", func() {
		t = kind.open(b.dir)
		t.get(1, scatteredKey, valueBytes)
	})

	b.reportRate(kind.prefix+"get_cold", rateStep, func(first uint64) {
		t.get(rateStep, func(number uint64) []byte { return scatteredKey((first + number) % b.pairs) }, valueBytes)
	})
	b.reportRate(kind.prefix+"scan_short", 1, func(number uint64) {
		t.countPairs(raftyard.Range{Start: scatteredKey(number)}, shortScanPairs)
	})
	reportSpeed(kind.prefix+"scan_all", b.pairs*pairBytes, func() { expectPairs(t, raftyard.Range{}, b.pairs) })

	// The small range is within one partition, and the large range has half of the keys.
	small := raftyard.Range{Start: []byte{0x10, 0}, End: []byte{0x10, 0x10}}
	reportTime(kind.prefix+"delete_small_s", func() { t.deleteRange(small) })
	expectPairs(t, small, 0)

	large := raftyard.Range{Start: []byte{0x41, 0}, End: []byte{0xc1, 0}}
	reportTime(kind.prefix+"delete_large_s", func() { t.deleteRange(large) })
	expectPairs(t, large, 0)

	check(t.Close())
}

// reportRate repeats run, which performs step operations and receives the number of its first operation.
func (b bench) reportRate(name string, step uint64, run func(first uint64)) {
	start := time.Now()

	var count uint64
	for ; time.Since(start) < b.length; count += step {
		run(count)
	}

	report(name+"_per_s", float64(count)/time.Since(start).Seconds())
}

func reportSpeed(name string, totalBytes uint64, work func()) {
	start := time.Now()
	work()
	report(name+"_mib_per_s", float64(totalBytes)/mebibyte/time.Since(start).Seconds())
}

// reportTime prints more digits than report, because a deletion can take less than a millisecond.
func reportTime(name string, work func()) {
	start := time.Now()
	work()
	fmt.Printf("%s %.4f\n", name, time.Since(start).Seconds())
}

func expectPairs(t target, keys raftyard.Range, expected uint64) {
	if found := t.countPairs(keys, math.MaxInt); found != expected {
		log.Fatalf("a scan found %d pairs instead of %d", found, expected)
	}
}

func expectLength(value []byte, expected int) {
	if len(value) != expected {
		log.Fatalf("a read returned %d bytes instead of %d", len(value), expected)
	}
}

func copyDurably(from, to string) {
	source := must(os.Open(from))
	defer source.Close()
	destination := must(os.Create(to))
	defer destination.Close()

	must(io.Copy(destination, source))
	check(destination.Sync())
}

func scatteredKey(number uint64) []byte {
	first := splitMix64(number)
	return appendKey(make([]byte, 0, 16), first, splitMix64(first))
}

// splitMix64 is a bijection, so different numbers give different keys.
func splitMix64(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

func randomValues(size int) [][]byte {
	values := make([][]byte, windowBytes/size)
	for i := range values {
		values[i] = make([]byte, size)
		randomize(values[i])
	}
	return values
}

// window returns the number of requests in flight.
func window(valueBytes int) uint64 {
	return uint64(min(windowBytes/valueBytes, inFlight))
}

// An engineTarget is Pebble with the store's settings, but without the store.
type engineTarget struct{ *pebble.DB }

func openEngine(dir string) engineTarget {
	options := pebblestore.DefaultPebbleOptions()
	options.Cache = pebble.NewCache(storeCacheBytes)
	defer options.Cache.Unref()

	return engineTarget{must(pebble.Open(dir, options))}
}

func (engineTarget) settle() {}

func (e engineTarget) put(count uint64, key keySource, values [][]byte) {
	step := window(len(values[0]))

	for first := uint64(0); first < count; first += step {
		batch := e.NewBatch()
		for number := first; number < min(first+step, count); number++ {
			check(batch.Set(key(number), values[number%uint64(len(values))], nil))
		}

		check(batch.Commit(pebble.Sync))
		check(batch.Close())
	}
}

func (e engineTarget) get(count uint64, key keySource, valueBytes int) {
	for number := range count {
		value, borrowed, err := e.Get(key(number))
		check(err)

		// The caller of a node also owns its value. Without the copy, a read from a memtable would not touch the value.
		expectLength(bytes.Clone(value), valueBytes)
		check(borrowed.Close())
	}
}

func (e engineTarget) countPairs(keys raftyard.Range, limit int) (count uint64) {
	pairs := must(e.NewIter(&pebble.IterOptions{LowerBound: keys.Start, UpperBound: keys.End}))
	for isValid := pairs.First(); isValid; isValid = count < uint64(limit) && pairs.Next() {
		must(pairs.ValueAndErr())
		count++
	}

	check(pairs.Close())
	return count
}

func (e engineTarget) deleteRange(keys raftyard.Range) {
	check(e.DeleteRange(keys.Start, keys.End, pebble.Sync))
}

// A nodeTarget is the only node of a cluster.
type nodeTarget struct{ *pebblestore.Node }

// A restarted node must keep its address. Only one node runs at a time.
var nodeAddress = sync.OnceValue(func() string { return must(loopback.Addresses(1))[0] })

func openNode(dir string, partitions uint64) nodeTarget {
	address := nodeAddress()
	config := raftyard.Config{ID: 1, Dir: dir, Listen: address, Peers: []raftyard.Peer{{ID: 1, Address: address}}}
	config.Options = raftyard.Options{"replicas": "1"}

	for number := uint64(1); number < partitions; number++ {
		split := binary.BigEndian.AppendUint64(nil, math.MaxUint64/partitions*number)
		config.InitialSplits = append(config.InitialSplits, split)
	}

	return nodeTarget{must(pebblestore.OpenCluster(config, storeOptions))}
}

func (n nodeTarget) settle() {
	for start := time.Now(); time.Since(start) < settlingTimeMax; time.Sleep(statusPause) {
		if status, err := n.Status(context.Background()); err == nil && status.Settled {
			return
		}
	}
	log.Fatal("the cluster has not settled")
}

func (n nodeTarget) put(count uint64, key keySource, values [][]byte) {
	slots := make(chan struct{}, window(len(values[0])))
	done := func(_ []byte, err error) {
		check(err)
		<-slots
	}

	for number := range count {
		slots <- struct{}{}
		check(n.ProposeAsync(key(number), values[number%uint64(len(values))], done))
	}

	// Taking every slot waits for the remaining writes.
	for range cap(slots) {
		slots <- struct{}{}
	}
}

// Read blocks, so each request in flight needs a goroutine.
func (n nodeTarget) get(count uint64, key keySource, valueBytes int) {
	var started atomic.Uint64
	read := func() {
		for number := started.Add(1) - 1; number < count; number = started.Add(1) - 1 {
			expectLength(must(n.Read(context.Background(), key(number), nil)), valueBytes)
		}
	}

	var readers sync.WaitGroup
	for range min(window(valueBytes), count) {
		readers.Go(read)
	}
	readers.Wait()
}

func (n nodeTarget) countPairs(keys raftyard.Range, limit int) (count uint64) {
	pairs := n.Scan(context.Background(), keys, raftyard.Forward, limit)
	for pairs.Next() {
		count++
	}

	check(pairs.Err())
	return count
}

func (n nodeTarget) deleteRange(keys raftyard.Range) {
	check(n.DeleteRange(context.Background(), keys))
}
