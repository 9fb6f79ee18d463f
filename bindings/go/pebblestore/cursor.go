package pebblestore

import (
	"slices"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

type visitor = func(key, value []byte) bool

func visitAll(_, _ []byte) bool { return true }

// A cursor is an iterator that returns no pair after a failed read. Pebble's iterator can continue without the rest of
// a table that has range deletions, and then returns overwritten or deleted pairs.
type cursor struct {
	// The current pair is valid until the next call. The key has its prefix.
	key, value []byte

	db        *database
	keys      span
	direction raftyard.Direction
	// iterator is nil if the span is empty or the cursor is closed.
	iterator     *pebble.Iterator
	hasStarted   bool
	checkedEpoch uint64
	err          error
}

// advance moves to the next pair. Once it has returned false, call close to find out whether it has failed.
func (c *cursor) advance() bool {
	if c.iterator == nil {
		return false
	}

	found := c.step()
	if found {
		c.key = c.iterator.Key()
		c.value, c.err = c.iterator.ValueAndErr()
		// An append by the application must not overwrite Pebble's memory.
		c.value = slices.Clip(c.value)
	}

	c.checkFaults()
	return found && c.err == nil
}

func (c *cursor) step() bool {
	isFirst := !c.hasStarted
	c.hasStarted = true

	switch isForward := c.direction == raftyard.Forward; {
	case isFirst && isForward:
		return c.iterator.First()
	case isFirst:
		return c.iterator.Last()
	case isForward:
		return c.iterator.Next()
	}
	return c.iterator.Prev()
}

// checkFaults fails the cursor if any read of its keys has failed, because the filesystem cannot identify the reader.
func (c *cursor) checkFaults() {
	faults := &c.db.tables.faults
	epoch := faults.epoch.Load()
	if epoch == c.checkedEpoch {
		return
	}

	for _, fault := range faults.list() {
		if fault.cursorEpoch.Load() > c.checkedEpoch && !c.keys.intersection(fault.keys(c.db)).isEmpty() {
			c.err = fault.err
		}
	}
	c.checkedEpoch = epoch
}

func (c *cursor) pairBytes() uint64 {
	return uint64(len(userKey(c.key)) + len(c.value))
}

// stats describes the work so far, which includes the overwritten and the deleted pairs.
func (c *cursor) stats() pebble.InternalIteratorStats {
	if c.iterator == nil {
		return pebble.InternalIteratorStats{}
	}
	return c.iterator.Stats().InternalStats
}

// close may be called again, and then returns the same result.
func (c *cursor) close() error {
	if c.iterator != nil {
		if err := c.iterator.Close(); c.err == nil {
			c.err = err
		}
		c.iterator = nil
	}
	return classify(c.err)
}
