//go:build cgo && linux

package raft

import (
	"context"
	"sync"
	"sync/atomic"

	"raftyard"
)

// Submit blocks at these limits for unapplied commands, and at Config.AppBufferSize.
const (
	nodeCommandsMax = 32_768
	nodeBytesMax    = 256 * MB
	raftBytesMax    = 32 * MB
)

// commandBytesMax fits into a segment and a send buffer of the default size, and into the frames that 0.1.5 accepts.
const commandBytesMax = 48 * MB

// budget limits the commands in flight. The last command may exceed bytesMax, so that large commands cannot starve.
type budget struct {
	countMax, bytesMax int
	mu                 sync.Mutex
	count, bytes       int
	// waiters is a queue. It is empty unless the budget is full.
	waiters []*waiter
}

type waiter struct {
	size        int
	admitted    chan struct{}
	isCancelled bool
}

// acquire waits for capacity, and returns false if ctx ends first.
func (b *budget) acquire(ctx context.Context, size int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.isFull() {
		b.count, b.bytes = b.count+1, b.bytes+size
		return true
	}
	w := &waiter{size: size, admitted: make(chan struct{})}
	b.waiters = append(b.waiters, w)
	b.mu.Unlock()
	select {
	case <-w.admitted:
	case <-ctx.Done():
	}
	b.mu.Lock()
	select {
	case <-w.admitted:
	default:
		w.isCancelled = true
	}
	return !w.isCancelled
}

func (b *budget) release(size int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.count, b.bytes = b.count-1, b.bytes-size
	for ; len(b.waiters) > 0 && !b.isFull(); b.waiters = b.waiters[1:] {
		if w := b.waiters[0]; !w.isCancelled {
			b.count, b.bytes = b.count+1, b.bytes+w.size
			close(w.admitted)
		}
	}
}

func (b *budget) isFull() bool { return b.count >= b.countMax || b.bytes >= b.bytesMax }

// proposals owns the futures of one replica. The goroutine that takes a future resolves it.
type proposals struct {
	nonce uint64
	// isStopped is set after ctx has ended, and before the futures are failed. Reading ctx would cost a cache miss.
	isStopped atomic.Bool
	mu        sync.Mutex
	futures   pendingList

	ctx    context.Context
	group  raftyard.Group
	own    budget
	shared *budget
	// backlog has the work that later commands must not overtake, such as membership changes, and those commands.
	backlog serial
	// isOverloaded is set from a rejection by the library until the backlog is empty.
	isOverloaded atomic.Bool
}

func (p *proposals) submit(data []byte, future *Future) {
	if !p.reserve(len(data)) {
		future.resolve(nil, ErrStopped)
		return
	}
	p.register(data, future)

	switch {
	case p.isStopped.Load():
		p.complete(data, future, ErrStopped)
	case p.backlog.isIdle():
		p.send(data, future)
	default:
		p.backlog.add(func() { p.sendQueued(data, future) })
	}
}

func (p *proposals) send(data []byte, future *Future) {
	if err := p.group.ProposeAsync(data, func(_ raftyard.Result, err error) { p.complete(data, future, err) }); err != nil {
		p.complete(data, future, err)
	}
}

// sendQueued sends one command at a time during an overload, because another rejection would reorder the commands.
func (p *proposals) sendQueued(data []byte, future *Future) {
	switch {
	case p.isStopped.Load():
		p.complete(data, future, ErrStopped)
	case p.isOverloaded.Load():
		p.complete(data, future, p.propose(data))
		p.isOverloaded.Store(p.backlog.pending.Load() > 1)
	default:
		p.send(data, future)
	}
}

// hold delays later commands and changes until release is called, or until the replica stops.
func (p *proposals) hold() (release func()) {
	ctx, release := context.WithCancel(p.ctx)
	p.backlog.add(func() { <-ctx.Done() })
	return release
}

// reserve returns false if the replica stops before both budgets have capacity.
func (p *proposals) reserve(size int) bool {
	if !p.own.acquire(p.ctx, size) {
		return false
	}
	if !p.shared.acquire(p.ctx, size) {
		p.own.release(size)
		return false
	}
	return true
}

func (p *proposals) complete(data []byte, future *Future, err error) {
	if isAny(err, raftyard.ErrOverloaded) {
		p.isOverloaded.Store(true)
		p.backlog.add(func() { p.sendQueued(data, future) })
		return
	}
	p.own.release(len(data))
	p.shared.release(len(data))
	p.fail(future, err)
}

func (p *proposals) propose(data []byte) error {
	_, err := fetch(p.ctx, func(ctx context.Context) (raftyard.Result, error) { return p.group.Propose(ctx, data) })
	return err
}

// register writes a new sequence number into the envelope.
func (p *proposals) register(data []byte, future *Future) {
	p.mu.Lock()
	defer p.mu.Unlock()
	stamp(data, p.nonce, p.futures.push(future))
}

// take returns nil if another replica has proposed the entry, or if the future has already failed.
func (p *proposals) take(nonce, sequence uint64) *Future {
	if nonce != p.nonce {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.futures.take(sequence)
}

func (p *proposals) isPending(nonce, sequence uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return nonce == p.nonce && p.futures.find(sequence) != nil
}

// fail does nothing if err is nil, because the state machine then resolves the future.
func (p *proposals) fail(future *Future, err error) {
	if err == nil {
		return
	}
	p.mu.Lock()
	wasPending := p.futures.remove(future)
	p.mu.Unlock()
	if wasPending {
		future.resolve(nil, translate(p.ctx, err))
	}
}

func (p *proposals) failAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for future := p.futures.first; future != nil; future = p.futures.first {
		p.futures.remove(future)
		future.resolve(nil, ErrStopped)
	}
}

func (p *proposals) count() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.futures.count
}

// translate maps an error of the replica with this ctx to the errors that applications compare by identity.
func translate(ctx context.Context, err error) error {
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil || isAny(err, raftyard.ErrStopped):
		return ErrStopped
	case isAny(err, raftyard.ErrCompacted):
		return ErrCompacted
	case raftyard.IsOutcomeUnknown(err), isAny(err, raftyard.ErrNotLeader, raftyard.ErrNoLeader,
		raftyard.ErrLeaderChanged, raftyard.ErrInProgress, raftyard.ErrReplicaStopped, raftyard.ErrNoSuchGroup):
		return ErrNotLeader
	}
	return err
}
