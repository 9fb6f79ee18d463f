//go:build cgo && linux

package raft

import (
	"runtime"
	"sync"
	"syscall"
	"time"
)

// exclusionWaitMax is how long RemoveRaft waits for a callback, which may in turn be waiting for the caller.
const exclusionWaitMax = time.Minute

var (
	// callbackThreads is the set of threads that are locked to an exclusive callback of any raft.
	callbackThreads sync.Map
	// callbackPermits is a semaphore, because Go exits at 10,000 threads.
	callbackPermits = make(chan struct{}, 4096)
)

// exclusion serialises the callbacks that tiglabs/raft runs in its main loop: Snapshot, ApplySnapshot and
// HandleLeaderChange. Applications free their state after RemoveRaft, and rely on these calls having returned.
type exclusion struct{ mu sync.Mutex }

func (e *exclusion) run(r *replica, callback func()) error {
	e.mu.Lock()
	return e.runLocked(r, callback)
}

// tryRun does not wait for HandleLeaderChange, which may be waiting for a command.
func (e *exclusion) tryRun(r *replica, callback func()) error {
	if !e.mu.TryLock() {
		return ErrRetryLater
	}
	return e.runLocked(r, callback)
}

func (e *exclusion) runLocked(r *replica, callback func()) error {
	defer e.mu.Unlock()

	select {
	case callbackPermits <- struct{}{}:
	case <-r.ctx.Done():
		// RemoveRaft and Stop must not wait for the callbacks of other rafts.
		return ErrStopped
	}
	defer func() { <-callbackPermits }()

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	thread := syscall.Gettid()
	callbackThreads.Store(thread, true)
	defer callbackThreads.Delete(thread)

	return r.guard(callback)
}

// drain waits for the running callback of a stopped replica, unless such a callback is the caller.
func (e *exclusion) drain() {
	if _, isCallback := callbackThreads.Load(syscall.Gettid()); !isCallback {
		awaitUnlock(&e.mu)
	}
}

// awaitUnlock waits for the current holder of a lock, but at most for exclusionWaitMax.
func awaitUnlock(mu *sync.Mutex) {
	within(exclusionWaitMax, func() error {
		mu.Lock()
		defer mu.Unlock()
		return nil
	})
}
