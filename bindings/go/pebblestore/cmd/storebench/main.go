// Storebench measures the store with its default settings, and prints lines of the form "name value".
//
//	storebench --dir DIR [--mib 256] [--seconds 2] [transfer|measure|space|throughput|features|backup]...
//
// The subjects features and backup run only if they are named.
package main

import (
	"encoding/binary"
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"time"

	"raftyard"
	"raftyard/pebblestore"
)

type bench struct {
	dir    string
	pairs  uint64
	length time.Duration
}

var benchmarks = map[string]func(bench){
	"transfer": bench.transfer, "measure": bench.measure, "space": bench.space, "throughput": bench.throughput,
	"features": bench.features, "backup": bench.backup,
}

var storeOptions = pebblestore.Options{
	Apply: func(command raftyard.Request, tx *pebblestore.Transaction) ([]byte, error) {
		return nil, tx.Put(command.Key, command.Data)
	},
	Query: func(query raftyard.Request, view *pebblestore.View) ([]byte, error) { return view.Get(query.Key) },
}

func main() {
	log.SetFlags(0)
	dir := flag.String("dir", "", "A directory on the disk to measure")
	mib := flag.Uint64("mib", 256, "The size of the data")
	seconds := flag.Float64("seconds", 2, "The length of each round of the throughput, or of each rate of a feature")
	flag.Parse()
	if *dir == "" || *mib == 0 || *seconds <= 0 {
		log.Fatal("--dir is required, and --mib and --seconds must be positive; see --help")
	}

	names := flag.Args()
	if len(names) == 0 {
		names = []string{"transfer", "measure", "space", "throughput"}
	}
	for _, name := range names {
		if benchmarks[name] == nil {
			log.Fatalf("%q is not one of %v; put the flags first", name, slices.Sorted(maps.Keys(benchmarks)))
		}
	}

	check(os.MkdirAll(*dir, 0o755))
	b := bench{pairs: *mib << 20 / pairBytes, length: time.Duration(*seconds * float64(time.Second))}
	for _, name := range names {
		log.Println("running", name)
		inTemporaryDir(*dir, func(dir string) {
			b.dir = dir
			benchmarks[name](b)
		})
	}
}

func inTemporaryDir(parent string, run func(dir string)) {
	dir := must(os.MkdirTemp(parent, "storebench-"))
	defer os.RemoveAll(dir)
	run(dir)
}

func appendKey(key []byte, partition, number uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(key, partition), number)
}

func report(name string, value float64) {
	fmt.Printf("%s %.3f\n", name, value)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
