package raftyard

// #include "bridge.h"
import "C"

import (
	"context"
	"sync"
)

// A sender passes a request to the library. Its code needs no check, because every error arrives through the queue.
type sender func(*C.raftyard_node, C.raftyard_reply)

// A starter starts a request. Unless it returns an error, the receiver gets exactly one result.
type starter func(receiver, *limits) error

// A resultKind converts results to T, and keeps the idle waiters for that type.
type resultKind[T any] struct {
	convert func(*C.raftyard_result) T
	waiters sync.Pool
}

func resultsAs[T any](convert func(*C.raftyard_result) T) *resultKind[T] {
	return &resultKind[T]{convert: convert}
}

var (
	asNothing = resultsAs(func(*C.raftyard_result) struct{} { return struct{}{} })
	asData    = resultsAs(func(r *C.raftyard_result) []byte { return goBytes(r.data) })
	asIndex   = resultsAs(func(r *C.raftyard_result) uint64 { return uint64(r.index) })
	asNumber  = resultsAs(func(r *C.raftyard_result) uint64 { return uint64(r.number) })
	asResult  = resultsAs(func(r *C.raftyard_result) Result {
		return Result{Position{uint64(r.index), uint64(r.term)}, goBytes(r.data)}
	})
)

// await sends a request that has texts among its arguments, and waits for its result.
func (k *resultKind[T]) await(ctx context.Context, h *host, send sender, texts ...string) (T, error) {
	return k.wait(ctx, func(to receiver, l *limits) error { return h.send(to, l, send, texts) })
}

// awaitOn is like await, for a frequent request that concerns only one group or key.
func (k *resultKind[T]) awaitOn(ctx context.Context, s *shard, send sender) (T, error) {
	return k.wait(ctx, func(to receiver, l *limits) error { return s.send(to, l, send) })
}

func (k *resultKind[T]) wait(ctx context.Context, start starter) (T, error) {
	var none T
	if err := ctx.Err(); err != nil {
		return none, contextError(err, false)
	}
	w, _ := k.waiters.Get().(*waiter[T])
	if w == nil {
		w = &waiter[T]{kind: k, done: make(chan struct{}, 1)}
	}

	ended := ctx.Done()
	if ended != nil {
		w.limits = limitsOf(ctx)
	}
	if err := start(w, w.limits); err != nil {
		return none, err
	}

	if ended == nil {
		<-w.done
	} else {
		select {
		case <-w.done:
			w.err = w.limits.explain(ctx, w.err)
			idleLimits.Put(w.limits)
			w.limits = nil
		case <-ended:
			// The waiter cannot be reused, because its result will still arrive.
			w.limits.cancel()
			return none, contextError(ctx.Err(), true)
		}
	}

	value, err := w.value, w.err
	w.value, w.err = none, nil
	k.waiters.Put(w)
	return value, err
}

func (k *resultKind[T]) outcome(result *C.raftyard_result, err error) (value T, _ error) {
	if err == nil {
		value = k.convert(result)
	}
	return value, err
}

type waiter[T any] struct {
	kind   *resultKind[T]
	value  T
	err    error
	done   chan struct{}
	limits *limits
}

func (w *waiter[T]) preload() int { return len(w.done) }

func (w *waiter[T]) receive(result *C.raftyard_result, err error) {
	w.value, w.err = w.kind.outcome(result, err)
	w.done <- struct{}{}
}

type completion func(Result, error)

func (completion) preload() int { return 0 }

func (done completion) receive(result *C.raftyard_result, err error) {
	if done != nil {
		done(asResult.outcome(result, err))
	}
}

type dataCompletion func([]byte, error)

func (dataCompletion) preload() int { return 0 }

func (done dataCompletion) receive(result *C.raftyard_result, err error) {
	if done != nil {
		done(asData.outcome(result, err))
	}
}

type submitFailure func(group uint64, command []byte, err error)

func (submitFailure) preload() int { return 0 }

func (handle submitFailure) receive(result *C.raftyard_result, err error) {
	if handle != nil {
		handle(uint64(result.number), goBytes(result.data), err)
	}
}
