//go:build cgo && linux

package raft

import (
	"context"
	"sync"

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
	ctx    context.Context
	group  raftyard.Group
	own    budget
	shared *budget
	nonce  uint64
	// backlog has the commands that the library has rejected as overloaded, and those submitted after them.
	backlog serial

	mu       sync.Mutex
	sequence uint64
	futures  map[uint64]*Future
}

func (p *proposals) submit(data []byte, future *Future) {
	p.own.acquire(len(data))
	p.shared.acquire(len(data))
	sequence := p.register(data, future)
	var err error
	switch {
	case p.ctx.Err() != nil:
		err = ErrStopped
	case !p.backlog.isIdle():
		err = raftyard.ErrOverloaded
	default:
		err = p.group.ProposeAsync(data, func(_ raftyard.Result, err error) { p.complete(data, sequence, err) })
	}
	if err != nil {
		p.complete(data, sequence, err)
	}
}

func (p *proposals) complete(data []byte, sequence uint64, err error) {
	if isAny(err, raftyard.ErrOverloaded) {
		p.backlog.add(func() { p.complete(data, sequence, p.propose(data)) })
		return
	}
	p.own.release(len(data))
	p.shared.release(len(data))
	p.fail(sequence, err)
}

func (p *proposals) propose(data []byte) error {
	_, err := fetch(p.ctx, func(ctx context.Context) (raftyard.Result, error) { return p.group.Propose(ctx, data) })
	return err
}

// register writes a new sequence number into the envelope.
func (p *proposals) register(data []byte, future *Future) uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sequence++
	p.futures[p.sequence] = future
	stamp(data, p.nonce, p.sequence)
	return p.sequence
}

// take returns nil if another replica has proposed the entry, or if the future has already failed.
func (p *proposals) take(nonce, sequence uint64) *Future {
	if nonce != p.nonce {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	future := p.futures[sequence]
	delete(p.futures, sequence)
	return future
}

// fail does nothing if err is nil, because the state machine then resolves the future.
func (p *proposals) fail(sequence uint64, err error) {
	if err == nil {
		return
	}
	if future := p.take(p.nonce, sequence); future != nil {
		future.resolve(nil, translate(p.ctx, err))
	}
}

func (p *proposals) failAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, future := range p.futures {
		future.resolve(nil, ErrStopped)
	}
	clear(p.futures)
}

func (p *proposals) count() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.futures)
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
