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

// budget limits the commands in flight. The last command may exceed bytesMax, so that large commands cannot starve.
type budget struct {
	countMax, bytesMax int
	// line lets one caller at a time wait for capacity.
	line         sync.Mutex
	mu           sync.Mutex
	count, bytes int
	freed        chan struct{}
}

// acquire always returns eventually, because every proposal completes when its replica stops.
func (b *budget) acquire(size int) {
	b.line.Lock()
	b.mu.Lock()
	for b.count >= b.countMax || b.bytes >= b.bytesMax {
		freed := make(chan struct{})
		b.freed = freed
		b.mu.Unlock()
		<-freed
		b.mu.Lock()
	}
	b.count, b.bytes = b.count+1, b.bytes+size
	b.mu.Unlock()
	b.line.Unlock()
}

func (b *budget) release(size int) {
	b.mu.Lock()
	b.count, b.bytes = b.count-1, b.bytes-size
	if b.freed != nil {
		close(b.freed)
		b.freed = nil
	}
	b.mu.Unlock()
}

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
	// backlog has the commands that the library has rejected as overloaded, and those submitted after them.
	backlog serial
}

func (p *proposals) submit(data []byte, future *Future) {
	p.own.acquire(len(data))
	p.shared.acquire(len(data))
	p.register(data, future)
	var err error
	switch {
	case p.isStopped.Load():
		err = ErrStopped
	case !p.backlog.isIdle():
		err = raftyard.ErrOverloaded
	default:
		err = p.group.ProposeAsync(data, func(_ raftyard.Result, err error) { p.complete(data, future, err) })
	}
	if err != nil {
		p.complete(data, future, err)
	}
}

func (p *proposals) complete(data []byte, future *Future, err error) {
	if isAny(err, raftyard.ErrOverloaded) {
		p.backlog.add(func() { p.complete(data, future, p.propose(data)) })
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
		raftyard.ErrLeaderChanged, raftyard.ErrReplicaStopped, raftyard.ErrNoSuchGroup):
		return ErrNotLeader
	}
	return err
}
