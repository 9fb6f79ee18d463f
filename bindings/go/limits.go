package raftyard

// #include "bridge.h"
import "C"

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"time"
	"unsafe"
)

// limits passes the deadline and the end of one request's context to the library. A request whose context never ends
// has nil limits. The receiver of a request must refer to the limits, because their cleanup frees the canceller.
type limits struct {
	canceller *C.raftyard_canceller
	// deadline is a time of clock, or 0.
	deadline C.int64_t
}

var (
	// idleLimits has limits that were never cancelled, so that most requests need no further call into the library.
	idleLimits = sync.Pool{New: func() any { return newLimits() }}
	clockStart = time.Now()
)

// clock returns a monotonic time in microseconds.
func clock() C.int64_t {
	return C.int64_t(time.Since(clockStart).Microseconds())
}

func newLimits() *limits {
	l := new(limits)
	C.raftyard_canceller_new(&l.canceller)
	runtime.AddCleanup(l, func(canceller *C.raftyard_canceller) { C.raftyard_canceller_free(canceller) }, l.canceller)
	return l
}

func limitsOf(ctx context.Context) *limits {
	l := idleLimits.Get().(*limits)
	l.deadline = 0

	if deadline, ok := ctx.Deadline(); ok {
		// The deadline may lack a monotonic reading, so it is not compared with clockStart. Both terms are rounded up,
		// because the library must not report a timeout before the deadline.
		remaining := C.int64_t(time.Until(deadline).Microseconds()) + 1
		l.deadline = max(clock()+1+remaining, 1)
	}
	return l
}

func (l *limits) cancellerAddress() C.uintptr_t {
	return C.uintptr_t(uintptr(unsafe.Pointer(l.canceller)))
}

func (l *limits) wrap(reply C.raftyard_reply) C.raftyard_reply {
	if l == nil {
		return reply
	}
	return C.bridge_within(new(C.raftyard_limits), reply, l.cancellerAddress(), l.deadline, clock())
}

// cancel returns when the library has dropped the request. The library also rejects it if it is still in the outbox.
func (l *limits) cancel() {
	C.raftyard_canceller_cancel(l.canceller)
	runtime.KeepAlive(l)
}

// explain adds the error of ctx to a failure that these limits have caused.
func (l *limits) explain(ctx context.Context, err error) error {
	failure, ok := err.(*Error)
	if !ok {
		return err
	}

	cause := ctx.Err()
	if cause == nil && l.deadline != 0 && clock() >= l.deadline {
		// The library's timer can fire before the context's timer.
		cause = context.DeadlineExceeded
	}

	if cause != nil && (errors.Is(err, ErrTimedOut) || errors.Is(err, ErrInterrupted)) {
		return contextError(cause, failure.OutcomeUnknown)
	}
	return err
}

// A limitedReceiver completes an asynchronous request that has a context.
type limitedReceiver struct {
	receiver
	ctx    context.Context
	limits *limits
	// stop returns false if the context has already started to cancel the request.
	stop func() bool
}

// startAsync sends a request that ends with ctx, and does not wait for it.
func startAsync(ctx context.Context, to receiver, start starter) error {
	if ctx.Done() == nil {
		return start(to, nil)
	}
	if err := ctx.Err(); err != nil {
		return contextError(err, false)
	}

	l := limitsOf(ctx)
	stop := context.AfterFunc(ctx, l.cancel)

	err := start(&limitedReceiver{receiver: to, ctx: ctx, limits: l, stop: stop}, l)
	if err != nil {
		stop()
	}
	return err
}

func (r *limitedReceiver) receive(result *C.raftyard_result, err error) {
	err = r.limits.explain(r.ctx, err)
	if r.stop() {
		idleLimits.Put(r.limits)
	}

	r.receiver.receive(result, err)
}
