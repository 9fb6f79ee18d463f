//go:build cgo && linux

package raft

import (
	"sync"
	"sync/atomic"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
)

// leaseRetryMax is the longest pause between two requests for a missing lease.
const leaseRetryMax = 100 * time.Millisecond

// lease caches the library's lease, so that IsLeader needs no request. It never outlasts what the library has reported.
type lease struct {
	held atomic.Pointer[raftyard.Lease]

	mu sync.Mutex
	// transfers counts the leadership transfers in progress. Their targets are elected despite the lease.
	transfers int
	// version changes with each transfer, which outdates the replies that are in flight.
	version uint64
	// interrupt ends the pause before the next renewal.
	interrupt chan struct{}
}

// isValid also reads the wall clock, because the monotonic clock stops while the host is suspended.
func (l *lease) isValid(term uint64) bool {
	held, now := l.held.Load(), time.Now()
	return held != nil && held.Term == term && now.Before(held.End) && now.UnixNano() < held.End.UnixNano()
}

// follow renews the lease until the reign ends. It briefly waits for the first lease, which needs one heartbeat.
func (l *lease) follow(current *reign, r *replica) {
	interrupt := make(chan struct{}, 1)
	l.mu.Lock()
	l.interrupt = interrupt
	l.mu.Unlock()

	acquired := make(chan struct{})
	go l.keepRenewing(current, r, interrupt, sync.OnceFunc(func() { close(acquired) }))

	if !waitFor(acquired, r.host.config.electionTimeout()/2) {
		logger.Warn("raft %d: the leader has no lease yet, so IsLeader is false; if that lasts, "+
			"set LeaseCheck and the same TickInterval and ElectionTick on all nodes", r.config.ID)
	}
}

func (l *lease) keepRenewing(current *reign, r *replica, interrupt <-chan struct{}, endWait func()) {
	defer endWait()

	for retryPause := time.Millisecond; current.ctx.Err() == nil; {
		remaining := l.renew(current, r)
		if remaining > 0 {
			endWait()
			retryPause = time.Millisecond
		} else {
			retryPause = min(2*retryPause, leaseRetryMax)
		}

		select {
		case <-time.After(max(remaining/4, retryPause)):
		case <-interrupt:
		case <-current.ctx.Done():
		}
	}
}

// renew returns the remaining time of the library's lease, or 0.
func (l *lease) renew(current *reign, r *replica) time.Duration {
	l.mu.Lock()
	version := l.version
	l.mu.Unlock()

	latest, err := r.group.Lease(current.ctx)

	l.mu.Lock()
	defer l.mu.Unlock()

	// An overloaded library has not looked at the lease, so the cached lease still holds.
	if l.transfers > 0 || l.version != version || current.ctx.Err() != nil || isAny(err, raftyard.ErrOverloaded) {
		return 0
	}
	if err != nil {
		l.held.Store(nil)
		return 0
	}

	l.held.Store(&latest)
	return time.Until(latest.End)
}

// suspend gives up the lease until resume is called. Call it before a leadership transfer.
func (l *lease) suspend() (resume func()) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.transfers++
	l.held.Store(nil)

	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()

		l.transfers--
		l.version++
		offer(l.interrupt, struct{}{})
	}
}
