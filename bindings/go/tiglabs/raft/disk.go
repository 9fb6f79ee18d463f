//go:build cgo && linux

package raft

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/logger"
)

// disk is one open log, which is a node of the library. It shares no thread, queue or limit with another disk.
type disk struct {
	host *host
	home string
	id   uint64
	node *raftyard.Node
	// ctx ends when the log must be closed. Its cause stops the replicas.
	ctx    context.Context
	cancel context.CancelCauseFunc
	// directory identifies the log's directory, whatever is mounted at its path later.
	directory fs.FileInfo

	addresses addresses
	registry  *registry
	budget    *budget
	// attached maps an id to the *replica that has claimed its log, which may already have stopped.
	attached sync.Map
}

func newDisk(h *host, home string) *disk {
	d := &disk{host: h, home: home, budget: &budget{countMax: nodeCommandsMax, bytesMax: nodeBytesMax}}
	d.addresses.resolver = h.config.Resolver
	d.ctx, d.cancel = context.WithCancelCause(h.ctx)
	return d
}

// open must be followed by close, even after an error.
func (d *disk) open() error {
	if err := d.openNode(); err != nil {
		return err
	}
	d.addresses.node = d.node

	events, err := d.node.Events(d.ctx)
	if err != nil {
		return err
	}
	go d.route(events)

	if err := ownDir(filepath.Join(d.home, "log")); err != nil {
		return err
	}
	if d.directory, err = os.Stat(filepath.Join(d.home, "log")); err != nil {
		return err
	}

	excludeOldReleases(d.home, d.id)
	if d.registry, err = openRegistry(d); isAny(err, errCorruptJournal) {
		return fmt.Errorf(`%w; move "log" and "rafts" out of %s, and create each replica of that log with an empty `+
			"directory and an empty state machine, so that its peers re-replicate it", err, d.home)
	} else if err != nil {
		return err
	}

	if d.isOutsideDataDir() {
		d.host.ledger.recordHome(d.id, d.home)
	}

	logger.Info("the log in %s is open; the library calls it node %d", d.home, d.id)

	// The only calls between logs are the greetings of contacts, whose replies have no content.
	return d.node.HandleCalls(d.ctx, func(uint64, []byte) []byte { return nil })
}

func (d *disk) isOutsideDataDir() bool { return layout.IsDiskHome(d.home) }

func (d *disk) openNode() error {
	config := &d.host.config
	options, err := config.nodeOptions()
	if err != nil {
		return err
	}
	if d.home != config.DataDir {
		delete(options, "wal_dirs")
	}

	d.id = config.NodeID
	if d.home != filepath.Join(config.DataDir, layout.PlainName) {
		if d.id, err = prepareHome(d.home, config.NodeID); err != nil {
			return err
		}
	}

	d.node, err = raftyard.OpenEngines(raftyard.Config{
		ID: d.id, Dir: filepath.Join(d.home, "log"), Listen: config.ReplicateAddr,
		Resolve: d.addresses.resolve, Options: options, SurviveGoexit: config.SurviveGoexit,
		OnSubmitFailure: d.handleSubmitFailure,
		GroupOptions:    map[uint64]raftyard.Options{0: {"compact_by_hand": "true"}},
	}, d.openEngine)
	return err
}

func (d *disk) close() {
	for _, r := range d.replicas() {
		r.stop(context.Cause(d.ctx))
	}

	// Another process may use the journal as soon as the node has unlocked the directory.
	if d.registry != nil {
		d.registry.journal.close()
	}

	if d.node != nil {
		// The futures of the requests in flight have already failed.
		if err := d.node.CloseNow(); err != nil {
			logger.Error("the log in %s has not stopped cleanly: %v", d.home, err)
		}
	}
	if d.registry != nil {
		d.registry.close()
	}
}

// fail reports EIO whatever the reason is. Applications recognise a bad disk by that text, and exit on other errors.
func (d *disk) fail(reason any) {
	d.cancel(fmt.Errorf("the log in %s has failed (%v): %w; repair or replace the disk, and call CreateRaft again",
		d.home, reason, syscall.EIO))
}

// checkDirectory notices a disk that has failed or was detached while its log is idle.
func (d *disk) checkDirectory() {
	current, err := os.Stat(filepath.Join(d.home, "log"))

	if isAny(err, fs.ErrNotExist, syscall.EIO) {
		d.fail(err)
	} else if err == nil && !os.SameFile(current, d.directory) {
		d.fail("its directory was replaced")
	}
}

func (d *disk) replicas() (replicas []*replica) {
	d.attached.Range(func(_, r any) bool {
		replicas = append(replicas, r.(*replica))
		return true
	})
	return replicas
}

func (d *disk) openEngine(id uint64) (raftyard.Engine, error) {
	if r, ok := d.attached.Load(id); ok {
		return &r.(*replica).machine, nil
	}
	return detachedEngine{}, nil
}

// handleSubmitFailure may find no replica, because a replica fails all of its futures when it stops.
func (d *disk) handleSubmitFailure(id uint64, data []byte, err error) {
	if r, ok := d.attached.Load(id); ok {
		r.(*replica).proposals.handleFailure(data, err)
	}
}

// detachedEngine lets the library remove a group that has no state machine.
type detachedEngine struct{ raftyard.EngineDefaults }

func (detachedEngine) Apply([]*raftyard.Command) error { return markClosing(ErrStopped) }

// route uses events only as triggers, because an event may stem from an earlier replica with the same id.
func (d *disk) route(events <-chan raftyard.Event) {
	for event := range events {
		if event.Kind == raftyard.EventCoreFailed {
			d.fail("the library has logged the cause")
		} else if r := d.host.replica(event.Group); r != nil {
			offer(r.changed, struct{}{})
		}
	}
}

// poll wakes the replicas that have periodic work, or have missed an event.
func (d *disk) poll() {
	// After any other error, every replica reads its own status.
	statuses, err := d.node.Groups(d.ctx)
	if isAny(err, raftyard.ErrWALFailed, raftyard.ErrStopped) {
		d.fail(err)
	}

	settled := make(map[uint64]bool, len(statuses))
	for _, status := range statuses {
		r := d.host.replica(status.Group)
		settled[status.Group] = r != nil && len(unboundServers(status)) == 0 && r.isSettled(statusOfServers(status))
	}

	for _, r := range d.replicas() {
		if !settled[r.config.ID] {
			offer(r.ticks, struct{}{})
		}
	}
}

// isDiskFault distinguishes a failed or full disk from a mistake in the settings.
func isDiskFault(err error) bool {
	_, isCorrupt := errors.AsType[*json.SyntaxError](err)
	return isCorrupt || isAny(err, errCorruptJournal, raftyard.ErrStorage, raftyard.ErrDiskFull, raftyard.ErrWALFailed,
		syscall.EIO, syscall.EROFS, syscall.ENOSPC, syscall.EDQUOT, syscall.EUCLEAN)
}
