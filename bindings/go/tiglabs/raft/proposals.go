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
	usage
	// waiters is a queue. It is empty unless the budget is full.
	waiters []*waiter
}

type waiter struct {
	need        usage
	admitted    chan struct{}
	isCancelled bool
}

// acquire waits for capacity, and returns false if ctx ends first.
func (b *budget) acquire(ctx context.Context, need usage) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.isFull() {
		b.add(need)
		return true
	}
	w := &waiter{need: need, admitted: make(chan struct{})}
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

func (b *budget) release(freed usage) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.count -= freed.count
	b.bytes -= freed.bytes

	for ; len(b.waiters) > 0 && !b.isFull(); b.waiters = b.waiters[1:] {
		if w := b.waiters[0]; !w.isCancelled {
			b.add(w.need)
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
	// taken is the capacity of the futures that have left the list, until it is released.
	taken usage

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
	future.reserved = usage{count: 1, bytes: len(data)}
	if !p.reserve(future.reserved) {
		future.resolve(nil, ErrStopped)
		return
	}
	p.register(data, future)

	switch {
	case p.isStopped.Load():
		p.fail(data, ErrStopped)
	case p.backlog.isIdle():
		p.fail(data, p.group.Submit(data))
	default:
		p.backlog.add(func() { p.sendQueued(data) })
	}
}

// sendQueued sends one command at a time during an overload, because another rejection would reorder the commands.
func (p *proposals) sendQueued(data []byte) {
	switch {
	case p.isStopped.Load():
		p.fail(data, ErrStopped)
	case p.isOverloaded.Load():
		p.fail(data, p.propose(data))
		p.isOverloaded.Store(p.backlog.pending.Load() > 1)
	default:
		p.fail(data, p.group.Submit(data))
	}
}

// handleFailure receives a command that the library has failed. It may stem from an earlier replica of the raft.
func (p *proposals) handleFailure(data []byte, err error) {
	if isAny(err, raftyard.ErrOverloaded) && p.isPending(data) {
		p.isOverloaded.Store(true)
		p.backlog.add(func() { p.sendQueued(data) })
		return
	}
	p.fail(data, err)
}

// hold delays later commands and changes until release is called, or until the replica stops.
func (p *proposals) hold() (release func()) {
	ctx, release := context.WithCancel(p.ctx)
	p.backlog.add(func() { <-ctx.Done() })
	return release
}

// reserve returns false if the replica stops before both budgets have capacity.
func (p *proposals) reserve(need usage) bool {
	if !p.own.acquire(p.ctx, need) {
		return false
	}
	if !p.shared.acquire(p.ctx, need) {
		p.own.release(need)
		return false
	}
	return true
}

// releaseTaken returns the capacity of the futures that were taken. It follows a whole batch of Apply, because the
// library counts the batch's commands until then, and must not reject their successors.
func (p *proposals) releaseTaken() {
	p.mu.Lock()
	taken := p.taken
	p.taken = usage{}
	p.mu.Unlock()

	if taken.count > 0 {
		p.own.release(taken)
		p.shared.release(taken)
	}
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

// take returns nil if another replica has proposed the entry, or if the future has already been taken. The caller must
// resolve the future, and then call releaseTaken.
func (p *proposals) take(op operation) *Future {
	if op.nonce != p.nonce {
		return nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	future := p.futures.take(op.sequence)
	if future != nil {
		p.taken.add(future.reserved)
	}
	return future
}

func (p *proposals) isPending(data []byte) bool {
	op, _ := decode(data) // This process has encoded the data.

	p.mu.Lock()
	defer p.mu.Unlock()
	return op.nonce == p.nonce && p.futures.find(op.sequence) != nil
}

// fail does nothing if err is nil, because the state machine then resolves the future.
func (p *proposals) fail(data []byte, err error) {
	if err == nil {
		return
	}

	op, _ := decode(data) // This process has encoded the data.
	if future := p.take(op); future != nil {
		future.resolve(nil, translate(p.ctx, err))
		p.releaseTaken()
	}
}

func (p *proposals) failAll() {
	defer p.releaseTaken()

	p.mu.Lock()
	defer p.mu.Unlock()
	for future := p.futures.first; future != nil; future = p.futures.first {
		p.futures.remove(future)
		p.taken.add(future.reserved)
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
