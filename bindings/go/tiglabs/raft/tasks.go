//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"raftyard"
)

// pause waits for the duration, and returns false if ctx ends first.
func pause(ctx context.Context, duration time.Duration) bool {
	select {
	case <-time.After(duration):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// waitFor returns false if the timeout expires before done is closed.
func waitFor(done <-chan struct{}, timeout time.Duration) bool {
	select {
	case <-done:
	case <-time.After(timeout):
	}
	return isClosed(done)
}

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// within stops waiting for work after the timeout.
func within(timeout time.Duration, work func() error) error {
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		err = work()
	}()

	if !waitFor(done, timeout) {
		return context.DeadlineExceeded
	}
	return err
}

// retry repeats attempt with growing pauses while it fails with a transient error.
func retry(ctx context.Context, attempt func() error) error {
	for delay := time.Millisecond; ; delay = min(2*delay, 100*time.Millisecond) {
		err := attempt()
		if !isAny(err, raftyard.ErrOverloaded, raftyard.ErrNotReady, raftyard.ErrInProgress) {
			return err
		}
		if !pause(ctx, delay) {
			return context.Cause(ctx)
		}
	}
}

// fetch is retry for a request with a result.
func fetch[T any](ctx context.Context, request func(context.Context) (T, error)) (result T, err error) {
	err = retry(ctx, func() error {
		result, err = request(ctx)
		return err
	})
	return result, err
}

func isAny(err error, targets ...error) bool {
	return err != nil && slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// offer sends a value unless the channel is full.
func offer[T any](channel chan<- T, value T) {
	select {
	case channel <- value:
	default:
	}
}

// raise increases a number, but never decreases it.
func raise(number *atomic.Uint64, value uint64) {
	for old := number.Load(); old < value && !number.CompareAndSwap(old, value); {
		old = number.Load()
	}
}

// serial runs functions in the background, one at a time and in order.
type serial struct {
	mu      sync.Mutex
	last    chan struct{}
	pending atomic.Int64
}

func (s *serial) add(work func()) {
	done := make(chan struct{})
	s.mu.Lock()
	previous := s.last
	s.last = done
	s.pending.Add(1)
	s.mu.Unlock()
	go func() {
		defer close(done)
		defer s.pending.Add(-1)
		if previous != nil {
			<-previous
		}
		work()
	}()
}

func (s *serial) isIdle() bool { return s.pending.Load() == 0 }
