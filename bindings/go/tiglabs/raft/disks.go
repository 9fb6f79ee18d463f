//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"raftyard/tiglabs/raft/internal/layout"
)

// idlePollsMax is the number of polls after which a log without running rafts is closed, so that its disk can be
// unmounted. Until then, the log notices the directories that the application deletes after RemoveRaft.
const idlePollsMax = 2

// disks opens the log of a disk for its first raft, and closes the log when it has failed or is unused. It never holds
// its lock while it accesses a disk.
type disks struct {
	host *host
	mu   sync.Mutex
	// byHome has each log from the start of its opening until it is closed.
	byHome map[string]*diskUse
}

type diskUse struct {
	*disk
	// opened is closed only if the log has opened.
	opened, closed chan struct{}
	users          int
	idlePolls      int
}

// acquireFor is acquire for the log of a raft.
func (s *disks) acquireFor(dir string, config *RaftConfig) (d *disk, release func(), err error) {
	home, err := s.homeFor(dir, config)
	if err == nil {
		d, release, err = s.acquire(home)
	}

	if err != nil && s.host.ctx.Err() != nil {
		return nil, nil, ErrStopped
	} else if err != nil {
		return nil, nil, fmt.Errorf("raft %d: %w", config.ID, err)
	}
	return d, release, nil
}

// homeFor chooses the log for a raft's directory, which is empty for a MemoryStorage.
func (s *disks) homeFor(dir string, config *RaftConfig) (string, error) {
	h := s.host
	dataDir := h.config.DataDir

	if dir != "" {
		if home, _, err := layout.Find(dir, dataDir); err != layout.ErrNoMarker {
			return home, err
		}
	} else if log := h.ledger.entry(config.ID).Log; log == h.config.NodeID {
		return plainHome(dataDir), nil
	} else if log != 0 {
		return dataDir, nil
	}

	switch {
	case layout.IsWide(h.config.NodeID):
		return plainHome(dataDir), nil
	case dir == "":
		return dataDir, nil
	}

	root, err := rootFor(dir, dataDir)
	if root == "" {
		return dataDir, err
	}
	return s.homeIn(root), nil
}

// homeIn prefers a log that is open, which an earlier installation may have created. The name of a new home keeps the
// servers apart that share a disk, even if they belong to different clusters.
func (s *disks) homeIn(root string) string {
	for _, use := range s.all() {
		if use.isOutsideDataDir() && filepath.Dir(use.home) == root && use.ctx.Err() == nil {
			return use.home
		}
	}
	return filepath.Join(root, layout.HomeName(s.host.config.NodeID, s.host.ledger.installation))
}

// acquire opens a log if necessary, and keeps it open until release is called or the log fails.
func (s *disks) acquire(home string) (d *disk, release func(), err error) {
	for s.host.ctx.Err() == nil {
		use, isNew := s.use(home)
		release = func() { s.release(use) }

		select {
		case <-use.opened:
			use.checkDirectory()
		case <-use.ctx.Done():
		}
		if use.ctx.Err() == nil {
			return use.disk, release, nil
		}

		// The disk may have been repaired since an earlier log has failed.
		if !waitFor(use.closed, 3*stopTimeout) || isNew {
			return nil, nil, context.Cause(use.ctx)
		}
	}
	return nil, nil, ErrStopped
}

func (s *disks) use(home string) (use *diskUse, isNew bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	use = s.byHome[home]
	if isNew = use == nil; isNew {
		use = &diskUse{disk: newDisk(s.host, home), opened: make(chan struct{}), closed: make(chan struct{})}
		s.byHome[home] = use
		go s.run(use)
	}

	use.users++
	use.idlePolls = 0
	return use, isNew
}

func (s *disks) release(use *diskUse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	use.users--
}

func (s *disks) run(use *diskUse) {
	err := use.ctx.Err()
	if err == nil {
		err = use.open()
	}

	if err != nil {
		use.cancel(fmt.Errorf("the log in %s cannot be opened: %w", use.home, err))
	} else {
		close(use.opened)
		s.maintain(use)
	}
	use.close()

	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.byHome, use.home)
	close(use.closed)
}

// maintain returns when the log must be closed. The polls continue while an access to the disk blocks.
func (s *disks) maintain(use *diskUse) {
	interval := min(s.host.config.electionTimeout(), time.Second)
	go func() {
		for pause(use.ctx, interval) {
			use.poll()
		}
	}()

	for pause(use.ctx, interval) {
		use.checkDirectory()
		use.registry.sweep()
		s.closeIfUnused(use)
	}
}

func (s *disks) closeIfUnused(use *diskUse) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if use.users > 0 || !use.isOutsideDataDir() {
		return
	}
	if use.idlePolls++; use.idlePolls >= idlePollsMax {
		use.cancel(errors.New("the log is unused"))
	}
}

// find returns the open log with an id, or nil.
func (s *disks) find(id uint64) *disk {
	for _, use := range s.all() {
		if isClosed(use.opened) && use.id == id && use.ctx.Err() == nil {
			return use.disk
		}
	}
	return nil
}

func (s *disks) all() (uses []*diskUse) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, use := range s.byHome {
		uses = append(uses, use)
	}
	return uses
}

// awaitClosed must follow the end of the host's context. It gives up on a disk that hangs.
func (s *disks) awaitClosed() {
	deadline := time.Now().Add(3 * stopTimeout)
	for _, use := range s.all() {
		waitFor(use.closed, time.Until(deadline))
	}
}
