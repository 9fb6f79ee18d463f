//go:build cgo && linux

package raft

import (
	"context"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/logger"
)

const (
	// stopTimeout is how long Stop waits for calls to the state machines.
	stopTimeout = 10 * time.Second

	// Each call of CreateRaft within burstWindow adds lingerPerRaft to the time for which a journal collects changes.
	burstWindow   = 2 * time.Second
	lingerPerRaft = 10 * time.Millisecond
	lingerMax     = 150 * time.Millisecond
)

// host owns the parts of a server that its disks share.
type host struct {
	config Config
	// isTemporary is set if the application has named no DataDir.
	isTemporary bool

	ctx     context.Context
	cancel  context.CancelCauseFunc
	disks   disks
	ledger  *ledger
	ports   []*net.TCPListener
	calls   rpcPeers
	running runningReplicas
	// strangeProtocol limits the warnings about connections from other programs.
	strangeProtocol sync.Once
	// closing orders CreateRaft before or after Stop.
	closing sync.RWMutex
	// callers counts the goroutines that may be calling the application or writing files. The library waits only for
	// its own threads.
	callers     atomic.Int64
	stopTimeout time.Duration
	// burst counts the calls of CreateRaft within the last burstWindow.
	burst atomic.Int64
	// spool is raftyard.Spool, except in tests.
	spool func(dir string, finish func(io.Reader, *raftyard.Install) error) (raftyard.Sink, error)
}

func openHost(config Config) (_ backend, err error) {
	if !layout.IsPlain(config.NodeID) {
		return nil, fmt.Errorf("raft: the NodeID %#x is reserved for logs; use one that does not start with 0x7d1", config.NodeID)
	}

	if err := forwardLog(); err != nil {
		return nil, err
	}

	isTemporary := config.DataDir == ""
	if isTemporary {
		if err := config.useTemporaryDir(); err != nil {
			return nil, fmt.Errorf("raft: %w; %s", err, setDataDir)
		}
	}
	if config.DataDir, err = filepath.Abs(config.DataDir); err != nil {
		return nil, err
	}

	h := &host{config: config, stopTimeout: stopTimeout, isTemporary: isTemporary}
	h.ledger = &ledger{dir: filepath.Join(config.DataDir, "ledger"), linger: h.linger}
	h.spool = raftyard.Spool
	h.ctx, h.cancel = context.WithCancelCause(context.Background())
	h.disks = disks{host: h, byHome: map[string]*diskUse{}}
	h.calls = rpcPeers{ctx: h.ctx, config: &h.config, links: map[uint64]*link{}}
	h.calls.handler = func(from uint64, data []byte) []byte { return serveCall(h, from, data) }

	if err := h.start(); err != nil {
		h.close()
		return nil, err
	}
	return h, nil
}

// start opens the log in DataDir first, which checks the settings and locks that directory.
func (h *host) start() error {
	// The log may sweep a raft before the ledger has been read.
	h.ledger.writing.Lock()
	defer h.ledger.writing.Unlock()

	_, _, err := h.disks.acquire(h.config.DataDir)
	if isDiskFault(err) {
		logger.Error("only rafts on other disks can run: %v", err)
	} else if err != nil {
		return err
	}
	h.ledger.open()

	if h.ports, err = listen(&h.config); err != nil {
		return err
	}
	for core, port := range h.ports {
		go acceptAll(h, port, uint16(core))
	}
	return nil
}

func (h *host) close() {
	ctx, cancel := context.WithTimeout(context.Background(), h.stopTimeout)
	defer cancel()

	// The replicas stop first, so that none of them reports the end of its log as a failure.
	h.closing.Lock()
	for _, r := range h.replicas() {
		r.stop(ErrStopped)
	}
	h.cancel(ErrStopped)
	h.closing.Unlock()

	for _, port := range h.ports {
		port.Close()
	}
	h.calls.close()
	h.disks.awaitClosed()
	h.ledger.close()

	for h.callers.Load() > 0 && pause(ctx, time.Millisecond) {
	}
}

// delayStop makes Stop wait until done is called. Call it before replica.guard, which skips the calls after Stop.
func (h *host) delayStop() (done func()) {
	h.callers.Add(1)
	return func() { h.callers.Add(-1) }
}

func (h *host) create(config RaftConfig) error {
	if h.replica(config.ID) != nil {
		return ErrRaftExists
	}

	r, err := newReplica(h, config)
	if err != nil {
		return err
	}

	done := h.delayStop()
	h.closing.RLock()
	if h.ctx.Err() != nil {
		err = ErrStopped
	} else if !h.running.add(r) {
		err = ErrRaftExists
	}
	h.closing.RUnlock()
	if err != nil {
		r.releaseDisk()
		done()
		return err
	}

	h.burst.Add(1)
	time.AfterFunc(burstWindow, func() { h.burst.Add(-1) })

	opened := make(chan error, 1)
	go func() {
		defer done()
		(&lifecycle{replica: r}).run(opened)
	}()
	return <-opened
}

// linger returns how long a change of a raft's record may wait for other changes. A fast disk would otherwise sync each
// change of a burst separately. A new raft waits about four times, all within its first election timeout.
func (h *host) linger(raft uint64) time.Duration {
	if r := h.replica(raft); r == nil || !r.isInBackground.Load() {
		return 0
	}
	return min(time.Duration(h.burst.Load())*lingerPerRaft, lingerMax, h.config.electionTimeout()/10)
}

func (h *host) find(id uint64) instance {
	if r := h.replica(id); r != nil {
		return r
	}
	return nil
}

func (h *host) replica(id uint64) *replica { return h.running.get(id) }

func (h *host) replicas() []*replica { return h.running.all() }

// send passes a request to serveCall on another server.
func (h *host) send(ctx context.Context, server uint64, request []byte) ([]byte, error) {
	if server == h.config.NodeID {
		return serveCall(h, server, request), nil
	}
	return h.calls.call(ctx, server, request)
}

// sweepNow deletes the log of a stopped raft if its directory was deleted.
func (h *host) sweepNow(ctx context.Context, id uint64) {
	if d := h.disks.find(h.ledger.entry(id).Log); d != nil {
		d.registry.sweepNow(ctx, id)
	}
}
