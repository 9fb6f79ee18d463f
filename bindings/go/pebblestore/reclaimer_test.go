package pebblestore

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestCancellingAWaitingCompactionDoesNotPanic(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	scheduler := &busyScheduler{onRequest: cancel}
	s := newStore(t, vfs.NewMem(), withoutCompactions, func(options *pebble.Options) {
		options.Experimental.CompactionScheduler = scheduler
	})
	s.maintainer.stop()
	fill(s, 0, 10, noise)
	check(s.db.Flush())

	var compaction sync.WaitGroup
	compaction.Go(func() { _ = s.reclaimer.compact(ctx, allKeys) })

	// Pebble gets time to withdraw the compaction. A correct store passes with any delay.
	<-ctx.Done()
	time.Sleep(200 * time.Millisecond)

	s.db.Schedule(scheduler)
	compaction.Wait()
}

// A busyScheduler lets each compaction wait until the test calls Schedule.
type busyScheduler struct{ onRequest func() }

func (s *busyScheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	s.onRequest()
	return false, nil
}

func (*busyScheduler) Register(int, pebble.DBForCompaction)              {}
func (*busyScheduler) Unregister()                                       {}
func (*busyScheduler) UpdateGetAllowedWithoutPermission()                {}
func (*busyScheduler) Started()                                          {}
func (*busyScheduler) MeasureCPU(pebble.CompactionGoroutineKind)         {}
func (*busyScheduler) CumulativeStats(pebble.CompactionGrantHandleStats) {}
func (*busyScheduler) Done()                                             {}

func TestACancelledCompactionStopsAfterItsCurrentPart(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	s := newStore(t, vfs.NewMem(), withoutCompactions, func(options *pebble.Options) {
		options.AddEventListener(pebble.EventListener{CompactionBegin: func(pebble.CompactionInfo) { cancel() }})
	})
	s.maintainer.stop()
	s.reclaimer.partBytes = 1
	for first := 0; first < 50; first += 10 {
		fill(s, first, first+10, noise)
		check(s.db.Flush())
	}
	isCompacted := func() bool { return s.db.Metrics().Levels[0].TablesCount == 0 }

	expectError(t, s.reclaimer.compact(ctx, allKeys), context.Canceled)
	if isCompacted() {
		t.Error("the cancelled compaction has continued")
	}

	check(s.reclaimer.compact(t.Context(), allKeys))
	if !isCompacted() {
		t.Error("the parts do not cover the span")
	}
}

func TestCloseDoesNotWaitForAFlushThatKeepsFailing(t *testing.T) {
	s, _, _ := withStuckIngestion(t)
	eventually(t, "the flush fails", func() bool { return len(s.db.tables.faults.list()) > 0 })
	lastFile := s.db.tables.lastNumber.Load()

	s.maintainer = startMaintainer(s.db, s.reclaimer)
	eventually(t, "the reclaimer requests a flush", func() bool { return s.db.tables.lastNumber.Load() > lastFile })
	check(s.Close())
}
