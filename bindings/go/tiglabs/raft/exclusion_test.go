//go:build cgo && linux

package raft

import (
	"context"
	"testing"
)

// This test takes the permits of the whole process, so it must not be parallel.
func TestStoppedReplicaDoesNotWaitForAThread(t *testing.T) {
	c := &cluster{T: t}
	for range cap(callbackPermits) {
		callbackPermits <- struct{}{}
	}
	defer func() {
		for range cap(callbackPermits) {
			<-callbackPermits
		}
	}()

	ctx, stop := context.WithCancel(t.Context())
	stop()
	r := &replica{ctx: ctx}

	c.equal(within(patience, func() error { return r.exclusion.run(r, func() {}) }), ErrStopped)
}
