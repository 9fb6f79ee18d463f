// Package load drives the benchmark: 1,024 writers each keep one write to a random group in flight.
package load

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// ValueBytes is the size of each write.
const ValueBytes = 128

const (
	writers      = 1024
	warmUp       = time.Second
	setupTimeout = 2 * time.Minute
)

// Write writes to the leader of a group and waits for the result. The groups are numbered from 0.
type Write func(group int, value []byte) error

// A Client sends the writes. Each writer is a goroutine that calls Write, unless Async is set.
type Client struct {
	Write Write
	// Async returns a function that starts a write, and later passes the result to done.
	Async func(done func(error)) func(group int, value []byte)
}

// Setup starts three nodes in dir. The groups need not have leaders yet.
type Setup func(groups int, dir string) (Client, error)

// Main runs the path that the command line selects, and prints the writes per second and the CPU microseconds per write.
func Main(paths map[string]Setup) {
	setup, groups, duration := parse(paths, os.Args[1:])
	if setup == nil || groups <= 0 || duration <= 0 {
		names := slices.Sorted(maps.Keys(paths))
		fmt.Fprintf(os.Stderr, "usage: %s %s GROUPS SECONDS DIRECTORY\n", os.Args[0], strings.Join(names, "|"))
		os.Exit(2)
	}
	client, err := setup(groups, os.Args[4])
	if err == nil {
		err = measure(client, groups, duration)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// Retry repeats a step of the setup until it succeeds or has taken too long.
func Retry(step func() error) error {
	for start := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		if err := step(); err == nil || time.Since(start) > setupTimeout {
			return err
		}
	}
}

// ForEach runs a step of the setup for many groups at once, and returns the first error.
func ForEach(groups int, step func(group int) error) error {
	results := make(chan error, groups)
	for first := range writers {
		go func() {
			for group := first; group < groups; group += writers {
				results <- step(group)
			}
		}()
	}
	for range groups {
		if err := <-results; err != nil {
			return err
		}
	}
	return nil
}

func parse(paths map[string]Setup, arguments []string) (Setup, int, time.Duration) {
	if len(arguments) != 4 {
		return nil, 0, 0
	}
	groups, groupsErr := strconv.Atoi(arguments[1])
	duration, durationErr := time.ParseDuration(arguments[2] + "s")
	if groupsErr != nil || durationErr != nil {
		return nil, 0, 0
	}
	return paths[arguments[0]], groups, duration
}

// measure leaves the writers running, because the process exits next.
func measure(client Client, groups int, duration time.Duration) error {
	value := bytes.Repeat([]byte{7}, ValueBytes)
	if err := ForEach(groups, func(group int) error { return Retry(func() error { return client.Write(group, value) }) }); err != nil {
		return err
	}
	var succeeded, failed atomic.Int64
	var lastError atomic.Value
	client.startWriters(groups, value, func(err error) {
		if err != nil {
			lastError.Store(err.Error())
			failed.Add(1)
		} else {
			succeeded.Add(1)
		}
	})
	time.Sleep(warmUp)
	start, cpuBefore := time.Now(), cpuTime()
	succeeded.Store(0)
	failed.Store(0)
	time.Sleep(duration)
	writes, failures, elapsed, cpu := succeeded.Load(), failed.Load(), time.Since(start), cpuTime()-cpuBefore
	if writes == 0 || failures*1000 > writes {
		return fmt.Errorf("%d writes have succeeded and %d have failed; the last error was: %v", writes, failures, lastError.Load())
	}
	fmt.Printf("%.0f %.2f\n", float64(writes)/elapsed.Seconds(), float64(cpu.Microseconds())/float64(writes))
	return nil
}

func (c Client) startWriters(groups int, value []byte, count func(error)) {
	if c.Async == nil {
		for range writers {
			go func() {
				for {
					count(c.Write(rand.IntN(groups), value))
				}
			}()
		}
		return
	}
	var start func(group int, value []byte)
	start = c.Async(func(err error) {
		count(err)
		start(rand.IntN(groups), value)
	})
	for range writers {
		start(rand.IntN(groups), value)
	}
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	// The call fails only if an argument is invalid.
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
