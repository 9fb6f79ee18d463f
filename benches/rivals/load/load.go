// Package load contains the code that the Go rivals share: flags, the closed loop, its report, and child servers. It
// has no rival-specific code, so all rivals are measured in the same way.
package load

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// Nodes is the number of replicas of every group.
	Nodes = 3
	// ValueBytes is the size of every value.
	ValueBytes = 128
	// AnswerTimeout limits one operation, for clients that require a timeout.
	AnswerTimeout = 20 * time.Second
)

// Options are the flags that every rival takes.
type Options struct {
	DataDir       string
	Groups        int
	ReadsPercent  int
	Records       uint64
	Concurrencies []int
	Warmup        time.Duration
	Duration      time.Duration
}

// Cluster is a rival whose groups all have a leader.
type Cluster interface {
	// Write returns when the value is durable and applied. Groups start at 0. The rival may retain the value.
	Write(group int, value []byte) error
	// Applied is the number of writes that took effect, by the rival's own count.
	Applied() (int, error)
}

// report has the keys of `raftyard bench --json`, so that one reader serves both.
type report struct {
	Throughput        float64            `json:"throughput_ops_per_s"`
	Latency           map[string]float64 `json:"latency_us"`
	CPU               float64            `json:"cpu_us_per_op"`
	AcknowledgedInAll int                `json:"acknowledged_in_all"`
	Unknown           int                `json:"unknown"`
	writes            outcomes
}

type outcomes struct{ acknowledged, unknown int }

// tally holds the results of one client. Only the latencies are limited to the measured window.
type tally struct {
	latencies []time.Duration
	reads     outcomes
	writes    outcomes
	lastError error
}

// Main starts a cluster and prints one line of JSON for each concurrency.
func Main(start func(Options) (Cluster, error)) {
	err := run(start)
	stopServers()
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(start func(Options) (Cluster, error)) error {
	options, err := parseOptions()
	if err != nil {
		return err
	}
	cluster, err := start(options)
	if err != nil {
		return err
	}
	work, err := newWorkload(cluster, options)
	if err != nil {
		return err
	}
	acknowledged, err := work.preload()
	if err != nil {
		return fmt.Errorf("writing the records: %w", err)
	}
	unknown := 0
	for _, concurrency := range options.Concurrencies {
		result, err := measure(work, options, concurrency)
		if err != nil {
			return err
		}
		if stale := work.staleReads.Load(); stale > 0 {
			return fmt.Errorf("%d reads missed a write that was acknowledged before they started", stale)
		}
		if wrong := work.wrongReads.Load(); wrong > 0 {
			return fmt.Errorf("%d reads returned a missing or wrong value", wrong)
		}
		acknowledged += result.writes.acknowledged
		unknown += result.writes.unknown
		applied, err := cluster.Applied()
		if err != nil {
			return err
		}
		if applied < acknowledged || applied > acknowledged+unknown {
			return fmt.Errorf("%d writes applied, but %d acknowledged and %d unknown", applied, acknowledged, unknown)
		}
		if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
			return err
		}
	}
	return nil
}

func parseOptions() (Options, error) {
	var options Options
	flag.StringVar(&options.DataDir, "data-dir", "", "an empty directory, which the caller removes")
	flag.IntVar(&options.Groups, "groups", 1, "Raft groups")
	flag.IntVar(&options.ReadsPercent, "reads", 0, "percentage of operations that are linearizable reads")
	flag.Uint64Var(&options.Records, "records", 0, "records to keep in a real store; with 0, nothing is stored")
	concurrencies := flag.String("concurrency", "64", "operations in flight; each value gets one window, for example 64,1024")
	warmup := flag.Uint("warmup-ms", 1000, "load before each window")
	duration := flag.Uint("duration-ms", 1000, "length of each window")
	flag.Parse()
	options.Warmup = time.Duration(*warmup) * time.Millisecond
	options.Duration = time.Duration(*duration) * time.Millisecond
	for word := range strings.SplitSeq(*concurrencies, ",") {
		concurrency, err := strconv.Atoi(word)
		if err != nil || concurrency < 1 {
			return options, fmt.Errorf("--concurrency: %q is not a positive number", word)
		}
		options.Concurrencies = append(options.Concurrencies, concurrency)
	}
	if options.DataDir == "" || options.Groups < 1 {
		return options, errors.New("--data-dir and at least one group are needed")
	}
	return options, nil
}

func measure(work *workload, options Options, concurrency int) (report, error) {
	from := time.Now().Add(options.Warmup)
	until := from.Add(options.Duration)
	tallies := make([]tally, concurrency)
	var clients sync.WaitGroup
	for client := range tallies {
		clients.Go(func() { tallies[client] = drive(work, from, until) })
	}
	cores, err := coresUsed(from, until)
	clients.Wait()
	if err != nil {
		return report{}, err
	}

	var result report
	var latencies []time.Duration
	for _, tally := range tallies {
		latencies = append(latencies, tally.latencies...)
		result.AcknowledgedInAll += tally.reads.acknowledged + tally.writes.acknowledged
		result.Unknown += tally.reads.unknown + tally.writes.unknown
		result.writes.acknowledged += tally.writes.acknowledged
		result.writes.unknown += tally.writes.unknown
	}
	if len(latencies) == 0 {
		return result, fmt.Errorf("no response within the window; last error: %v", tallies[0].lastError)
	}
	slices.Sort(latencies)
	percentile := func(percent int) float64 { return latencies[len(latencies)*percent/100].Seconds() * 1e6 }
	result.Latency = map[string]float64{"min": percentile(0), "p50": percentile(50), "p99": percentile(99)}
	result.Throughput = float64(len(latencies)) / options.Duration.Seconds()
	result.CPU = cores * 1e6 / result.Throughput
	return result, nil
}

// drive runs one client. An operation is measured if it completes within the window.
func drive(work *workload, from, until time.Time) tally {
	var seen tally
	for began := time.Now(); began.Before(until); began = time.Now() {
		isRead, err := work.runOne()
		counts := &seen.writes
		if isRead {
			counts = &seen.reads
		}
		if err != nil {
			counts.unknown++
			seen.lastError = err
			// A client that spins on errors would take the CPU that an election needs.
			time.Sleep(time.Millisecond)
			continue
		}
		counts.acknowledged++
		if now := time.Now(); now.After(from) && now.Before(until) {
			seen.latencies = append(seen.latencies, now.Sub(began))
		}
	}
	return seen
}
