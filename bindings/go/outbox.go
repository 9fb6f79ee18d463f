package raftyard

// #include "bridge.h"
import "C"

import (
	"runtime"
	"sync"
	"sync/atomic"
)

// A proposer flushes the outbox itself once it has reached one of these limits.
const (
	outboxProposalsMax = 1024
	outboxBytesMax     = 256 << 10
)

// An outbox collects the proposals of all goroutines that are ready to run, and passes them to the library in one call.
// Separate calls would each wake a core, which would then write and send very small batches.
type outbox struct {
	node     *C.raftyard_node
	queue    *C.raftyard_queue
	inFlight *inFlight
	wake     chan struct{}

	mutex   sync.Mutex
	isOpen  bool
	waiting proposals
	// unsent counts the batches that are waiting or being flushed, so that an empty outbox needs no lock.
	unsent atomic.Int32

	// flushing keeps the batches in order, and is locked before mutex.
	flushing sync.Mutex
	spare    proposals
}

type proposals struct {
	list      []C.bridge_proposal
	receivers []receiver
	data      []byte
}

func (o *outbox) open(node *C.raftyard_node, queue *C.raftyard_queue, inFlight *inFlight) {
	o.node, o.queue, o.inFlight, o.wake, o.isOpen = node, queue, inFlight, make(chan struct{}, 1), true
	go func() {
		for range o.wake {
			// Go runs a woken goroutine next, which would be before the other proposers.
			runtime.Gosched()
			o.flush()
		}
	}()
}

func (o *outbox) add(to receiver, l *limits, proposal C.bridge_proposal, key, command []byte) error {
	if l != nil {
		proposal.canceller = l.cancellerAddress()
		proposal.deadline_us = l.deadline
	}

	o.mutex.Lock()
	if !o.isOpen {
		o.mutex.Unlock()
		return closedError(false)
	}
	proposal.key_size, proposal.size = cLen(key), cLen(command)
	w := &o.waiting
	w.list, w.receivers = append(w.list, proposal), append(w.receivers, to)
	w.data = append(append(w.data, key...), command...)
	if len(w.list) == 1 {
		o.unsent.Add(1)
		if len(o.wake) == 0 {
			o.wake <- struct{}{}
		}
	}
	isFull := len(w.list) >= outboxProposalsMax || len(w.data) >= outboxBytesMax
	o.mutex.Unlock()
	if isFull {
		o.flush()
	}
	return nil
}

func (o *outbox) flush() {
	if o.unsent.Load() == 0 {
		return
	}

	o.flushing.Lock()
	defer o.flushing.Unlock()
	o.mutex.Lock()
	batch := o.waiting
	o.waiting = o.spare
	o.mutex.Unlock()
	if len(batch.list) > 0 {
		o.inFlight.addAll(batch.receivers, batch.list)
		clear(batch.receivers)
		C.bridge_propose(o.node, o.queue, &batch.list[0], cLen(batch.list), cData(batch.data), clock())
		o.unsent.Add(-1)
	}
	if cap(batch.data) > 4*outboxBytesMax {
		batch.data = nil
	}
	o.spare = proposals{batch.list[:0], batch.receivers[:0], batch.data[:0]}
}

// close sends the remaining proposals. The outbox does not use the node afterwards.
func (o *outbox) close() {
	o.mutex.Lock()
	o.isOpen = false
	close(o.wake)
	o.mutex.Unlock()
	o.flush()
}
