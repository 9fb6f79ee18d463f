//go:build cgo && linux

package raft

import (
	"context"
	"reflect"
	"runtime"
	"sync"
	"time"
)

// exclusionWaitMax is how long RemoveRaft waits for a callback, which may in turn be waiting for the caller.
const exclusionWaitMax = time.Minute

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
	return r.guard(callback)
}

// drain waits for the running callback of a stopped replica, unless such a callback is the caller.
func (e *exclusion) drain() {
	if isCalledBy((*exclusion).runLocked) {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), exclusionWaitMax)
	defer cancel()

	for !e.mu.TryLock() {
		if !pause(ctx, time.Millisecond) {
			return
		}
	}
	e.mu.Unlock()
}

// isCalledBy searches the caller's stack, because a goroutine has no identity that a lock could record.
func isCalledBy(function any) bool {
	name := runtime.FuncForPC(reflect.ValueOf(function).Pointer()).Name()
	counters := make([]uintptr, 256)
	frames := runtime.CallersFrames(counters[:runtime.Callers(0, counters)])

	for {
		frame, hasMore := frames.Next()
		if frame.Function == name || !hasMore {
			return frame.Function == name
		}
	}
}
