//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
)

// stopTimeout is how long Stop waits for calls to the state machines.
const stopTimeout = 10 * time.Second

// host owns the node, and routes its events to the running replicas.
type host struct {
	config    Config
	node      *raftyard.Node
	ctx       context.Context
	cancel    context.CancelFunc
	addresses addresses
	registry  *registry
	budget    *budget
	running   runningReplicas
	// attached maps an id to the *replica that has claimed its log, which may already have stopped.
	attached sync.Map
	// closing orders CreateRaft before or after Stop.
	closing sync.RWMutex
	workers sync.WaitGroup
	// callers counts the goroutines that may be calling the application. The library waits only for its own threads.
	callers     atomic.Int64
	stopTimeout time.Duration
}

func openHost(config Config) (backend, error) {
	options, err := config.nodeOptions()
	if err = errors.Join(err, forwardLog()); err != nil {
		return nil, err
	}
	h := &host{config: config, stopTimeout: stopTimeout, budget: &budget{countMax: nodeCommandsMax, bytesMax: nodeBytesMax}}
	h.addresses.resolver = config.Resolver
	h.node, err = raftyard.OpenEngines(raftyard.Config{
		ID: config.NodeID, Dir: filepath.Join(config.DataDir, "log"), Listen: config.ReplicateAddr,
		Resolve: h.addresses.resolve, Options: options, SurviveGoexit: config.SurviveGoexit,
		GroupOptions: map[uint64]raftyard.Options{0: {"compact_by_hand": "true"}},
	}, h.openEngine)
	if err != nil {
		return nil, err
	}
	h.addresses.node = h.node
	h.ctx, h.cancel = context.WithCancel(context.Background())
	if err := h.start(); err != nil {
		h.close()
		return nil, err
	}
	return h, nil
}

func (h *host) start() (err error) {
	if h.registry, err = openRegistry(h.ctx, h.node, filepath.Join(h.config.DataDir, "rafts")); err != nil {
		return err
	}
	events, err := h.node.Events(h.ctx)
	if err != nil {
		return err
	}
	go h.route(events)
	interval := min(h.config.electionTimeout(), time.Second)
	h.every(interval, h.poll)
	h.every(interval, h.registry.sweep)
	h.every(interval, h.addresses.refresh)
	if h.config.LeaseCheck {
		h.every(h.config.electionTimeout()/4, func() { go renewLeases(h) })
	}
	return h.node.HandleCalls(h.ctx, func(from uint64, data []byte) []byte { return serveCall(h, from, data) })
}

func (h *host) close() {
	ctx, cancel := context.WithTimeout(context.Background(), h.stopTimeout)
	defer cancel()
	h.closing.Lock()
	h.cancel()
	h.closing.Unlock()
	for _, r := range h.replicas() {
		r.stop(ErrStopped)
	}
	if err := h.node.Close(); err != nil {
		logger.Error("node %d has not stopped cleanly: %v", h.config.NodeID, err)
	}
	h.workers.Wait()
	for h.callers.Load() > 0 && pause(ctx, time.Millisecond) {
	}
	if h.registry != nil {
		h.registry.close()
	}
}

// delayStop makes Stop wait until done is called. Call it before replica.guard, which skips the calls after Stop.
func (h *host) delayStop() (done func()) {
	h.callers.Add(1)
	return func() { h.callers.Add(-1) }
}

func (h *host) create(config RaftConfig) error {
	r, err := newReplica(h, config)
	if err != nil {
		return err
	}
	h.closing.RLock()
	if h.ctx.Err() != nil {
		err = ErrStopped
	} else if !h.running.add(r) {
		err = ErrRaftExists
	}
	h.closing.RUnlock()
	if err != nil {
		return err
	}
	opened := make(chan error, 1)
	go (&lifecycle{replica: r}).run(opened)
	return <-opened
}

func (h *host) find(id uint64) instance {
	if r := h.replica(id); r != nil {
		return r
	}
	return nil
}

func (h *host) replica(id uint64) *replica { return h.running.get(id) }

func (h *host) replicas() []*replica { return h.running.all() }

func (h *host) openEngine(id uint64) (raftyard.Engine, error) {
	if r, ok := h.attached.Load(id); ok {
		return &r.(*replica).machine, nil
	}
	return detachedEngine{}, nil
}

// detachedEngine lets the library remove a group that has no state machine.
type detachedEngine struct{ raftyard.EngineDefaults }

func (detachedEngine) Apply([]*raftyard.Command) error { return ErrStopped }

func (h *host) every(interval time.Duration, work func()) {
	h.workers.Add(1)
	go func() {
		defer h.workers.Done()
		for pause(h.ctx, interval) {
			work()
		}
	}()
}

// route uses events only as triggers, because an event may stem from an earlier replica with the same id.
func (h *host) route(events <-chan raftyard.Event) {
	for event := range events {
		switch r := h.replica(event.Group); {
		case event.Kind == raftyard.EventPeerUnreachable:
			h.addresses.unreachable.Store(event.Node, true)
		case event.Kind == raftyard.EventPeerConnected:
			h.addresses.unreachable.Delete(event.Node)
		case event.Kind == raftyard.EventCoreFailed:
			for _, r := range h.replicas() {
				r.stop(fmt.Errorf("the log has failed; fix the disk and restart the node: %s", event.Text))
			}
		case r != nil:
			offer(r.changed, struct{}{})
		}
	}
}

// poll wakes the replicas that have periodic work, or have missed an event.
func (h *host) poll() {
	statuses, _ := h.node.Groups(h.ctx) // After an error, every replica reads its own status.
	settled := make(map[uint64]bool, len(statuses))
	for _, status := range statuses {
		r := h.replica(status.Group)
		settled[status.Group] = r != nil && r.isSettled(status)
	}
	for _, r := range h.replicas() {
		if !settled[r.config.ID] {
			offer(r.ticks, struct{}{})
		}
	}
}
