package pebblestore

import (
	"context"
	"errors"
	"sync"
	"time"
)

const maintenanceInterval = time.Second

// A maintainer paces compactions, repairs tables and frees space. The tasks have separate goroutines, so that a long
// compaction does not delay a repair.
type maintainer struct {
	cancel      context.CancelFunc
	tasks       sync.WaitGroup
	repairIsDue chan struct{}
}

func startMaintainer(db *database, reclaimer *reclaimer) *maintainer {
	ctx, cancel := context.WithCancel(context.Background())
	m := &maintainer{cancel: cancel, repairIsDue: make(chan struct{}, 1)}

	m.tasks.Go(func() {
		m.repeat(ctx, nil, func() error {
			db.reviewBacklog()
			return nil
		})

		// Closing the store waits for the running compactions.
		db.tables.pacer.isEnabled.Store(false)
	})
	m.tasks.Go(func() {
		m.repeat(ctx, nil, func() error { return reclaimer.reclaim(ctx) })
	})
	m.tasks.Go(func() {
		m.repeat(ctx, m.repairIsDue, func() (err error) {
			for _, fault := range db.tables.faults.list() {
				err = errors.Join(err, review(db, fault))
			}
			return err
		})
	})
	return m
}

func (m *maintainer) requestRepair() {
	select {
	case m.repairIsDue <- struct{}{}:
	default:
	}
}

func (m *maintainer) stop() {
	m.cancel()
	m.tasks.Wait()
}

func (m *maintainer) repeat(ctx context.Context, isDue <-chan struct{}, task func() error) {
	ticker := time.NewTicker(maintenanceInterval)
	defer ticker.Stop()

	var failure warning
	for {
		select {
		case <-ctx.Done():
			return
		case <-isDue:
		case <-ticker.C:
		}

		if err := task(); err != nil && ctx.Err() == nil {
			failure.log("the store cannot remove deleted data, and will try again", err)
		}
	}
}
