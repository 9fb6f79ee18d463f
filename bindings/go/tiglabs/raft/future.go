package raft

import "sync"

// Future is the result of a request. It allocates channels only for a caller of AsyncResponse.
type Future struct {
	// link and reserved belong to the proposals of the replica. Only a command reserves capacity.
	link     pendingLink
	reserved usage
	// A WaitGroup would keep its waiters in a tree that the whole process shares.
	resolved sync.Cond
	mu       sync.Mutex
	isDone   bool
	value    any
	err      error
	values   chan any
	errs     chan error
}

// Response waits for the result. Repeated calls return the same result.
func (f *Future) Response() (any, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for !f.isDone {
		f.resolved.Wait()
	}
	return f.value, f.err
}

// AsyncResponse returns two channels. Exactly one of them receives the result, and is then closed.
func (f *Future) AsyncResponse() (<-chan any, <-chan error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.values == nil {
		f.values, f.errs = make(chan any, 1), make(chan error, 1)
		f.publish()
	}
	return f.values, f.errs
}

func newFuture() *Future {
	future := &Future{}
	future.resolved.L = &future.mu
	return future
}

// resolve must be called exactly once.
func (f *Future) resolve(value any, err error) {
	f.mu.Lock()
	if f.isDone, f.err = true, err; err == nil {
		f.value = value
	}
	f.publish()
	f.mu.Unlock()
	f.resolved.Broadcast()
}

func (f *Future) publish() {
	switch {
	case !f.isDone || f.values == nil:
	case f.err != nil:
		f.errs <- f.err
		close(f.errs)
	default:
		f.values <- f.value
		close(f.values)
	}
}
