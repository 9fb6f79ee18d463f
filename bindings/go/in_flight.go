package raftyard

// #include "bridge.h"
import "C"

import "sync"

// A receiver gets the outcome of one request.
type receiver interface {
	// receive may use the result only during the call, and only if err is nil.
	receive(result *C.raftyard_result, err error)
	// preload loads the memory that receive needs into the CPU's cache. Its result only keeps the loads from being removed.
	preload() int
}

// submittedToken belongs to all commands of [Group.Submit], which need no receiver of their own.
const submittedToken u64 = C.BRIDGE_SUBMITTED

// inFlight holds the receivers of a shard's requests. Any other token is an index of the list.
type inFlight struct {
	onSubmitFailure submitFailure

	mutex     sync.Mutex
	receivers []receiver
	unused    []u64

	// taken has the receivers of the last poll's results. Only deliver uses it.
	taken []receiver
}

func (f *inFlight) add(r receiver) u64 {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	return f.insert(r)
}

// addAll sets the token of each proposal that has a receiver.
func (f *inFlight) addAll(receivers []receiver, proposals []C.bridge_proposal) {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	for i, r := range receivers {
		if r != nil {
			proposals[i].token = f.insert(r)
		}
	}
}

func (f *inFlight) insert(r receiver) u64 {
	if last := len(f.unused) - 1; last >= 0 {
		token := f.unused[last]
		f.unused, f.receivers[token] = f.unused[:last], r
		return token
	}
	f.receivers = append(f.receivers, r)
	return u64(len(f.receivers) - 1)
}

// deliver completes requests until the node has closed and interrupted q, and then closes done.
func (f *inFlight) deliver(q *queue, done chan<- struct{}) {
	hasReturned := false
	defer func() {
		// The other requests must complete even if a receiver has panicked or has called runtime.Goexit.
		if !hasReturned {
			_ = reportPanic(recover())
			go f.deliver(q, done)
		}
	}()
	for q.wait() {
		if len(f.taken) == 0 {
			f.take(q.unread)
		}
		result := q.next()
		f.nextTaken().receive(result, resultError(result))
	}
	// No caller may keep waiting, even if the shutdown has failed to complete its request.
	f.takeRemaining()
	for len(f.taken) > 0 {
		f.nextTaken().receive(nil, closedError(true))
	}
	hasReturned = true
	close(done)
}

// take moves the receivers of the results to taken, with the first result's receiver last.
func (f *inFlight) take(results []*C.raftyard_result) {
	f.mutex.Lock()
	for i := len(results) - 1; i >= 0; i-- {
		token := results[i].token
		if token == submittedToken {
			f.taken = append(f.taken, f.onSubmitFailure)
			continue
		}

		f.taken, f.unused = append(f.taken, f.receivers[token]), append(f.unused, token)
		f.receivers[token] = nil
	}
	f.mutex.Unlock()
	// The cache misses overlap in this loop. The locks that wake each goroutine would serialise them.
	for _, r := range f.taken {
		r.preload()
	}
}

func (f *inFlight) takeRemaining() {
	f.mutex.Lock()
	defer f.mutex.Unlock()
	for _, r := range f.receivers {
		if r != nil {
			f.taken = append(f.taken, r)
		}
	}
	clear(f.receivers)
}

func (f *inFlight) nextTaken() receiver {
	last := len(f.taken) - 1
	r := f.taken[last]
	f.taken[last] = nil
	f.taken = f.taken[:last]
	return r
}
