// Package util has the general helpers that applications import from tiglabs/raft.
package util

import (
	"runtime/debug"
	"sync/atomic"

	"raftyard/tiglabs/raft/logger"
)

// Sizes in bytes.
const (
	KB = 1 << 10
	MB = 1 << 20
	GB = 1 << 30
)

// Min returns the smaller number.
func Min(a, b uint64) uint64 { return min(a, b) }

// Max returns the larger number.
func Max(a, b uint64) uint64 { return max(a, b) }

// AtomicBool is a flag that goroutines can share.
type AtomicBool struct{ value atomic.Bool }

// Get returns the flag.
func (a *AtomicBool) Get() bool { return a.value.Load() }

// Set replaces the flag.
func (a *AtomicBool) Set(value bool) { a.value.Store(value) }

// CompareAndSet replaces the flag only if it equals old, and reports whether it did.
func (a *AtomicBool) CompareAndSet(old, value bool) bool { return a.value.CompareAndSwap(old, value) }

// AtomicUInt64 is a number that goroutines can share.
type AtomicUInt64 struct{ atomic.Uint64 }

// Get returns the number.
func (a *AtomicUInt64) Get() uint64 { return a.Load() }

// Set replaces the number.
func (a *AtomicUInt64) Set(value uint64) { a.Store(value) }

// Incr adds 1, and returns the sum.
func (a *AtomicUInt64) Incr() uint64 { return a.Add(1) }

// HandleCrash recovers from a panic, logs it and passes its value to the handlers. Call it directly with defer.
func HandleCrash(handlers ...func(any)) {
	value := recover()
	if value == nil {
		return
	}
	logger.Error("recovered from a panic: %v\n%s", value, debug.Stack())
	for _, handle := range handlers {
		handle(value)
	}
}

// RunWorker runs work on a new goroutine, under HandleCrash.
func RunWorker(work func(), handlers ...func(any)) { go contain(work, handlers) }

// RunWorkerUtilStop is like RunWorker, but repeats work until stop is closed.
func RunWorkerUtilStop(work func(), stop <-chan struct{}, handlers ...func(any)) {
	go func() {
		for {
			select {
			case <-stop:
				return
			default:
				contain(work, handlers)
			}
		}
	}()
}

func contain(work func(), handlers []func(any)) {
	defer HandleCrash(handlers...)
	work()
}
