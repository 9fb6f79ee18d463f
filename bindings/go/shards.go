package raftyard

// #include "bridge.h"
import "C"

import (
	"hash/maphash"
	"sync"
)

var keySeed = maphash.MakeSeed()

// A shard sends some of a node's requests and completes them. It shares no lock and no goroutine with other shards.
type shard struct {
	// mutex is held for reading during each use of node, which is nil once the shard has stopped.
	mutex sync.RWMutex
	node  *C.raftyard_node

	queue     *queue
	inFlight  inFlight
	outbox    outbox
	delivered chan struct{}

	// async sends the asynchronous proposals for the groups and keys of this shard. It may be this shard.
	async *shard
}

// shards spreads requests by their group or key, over as many shards as the node has cores.
type shards struct {
	all []*shard
	// hashed omits the shard that only runs the callbacks, if there is such a shard.
	hashed []*shard
}

// unopened rejects the requests of a Node or a Cluster that was never opened.
var unopened = newShard()

func newShard() *shard {
	s := &shard{delivered: make(chan struct{})}
	s.async = s
	return s
}

// open starts the shards. Even after an error, the caller must call stop and free.
func (s *shards) open(node *C.raftyard_node, concurrentCompletions bool) error {
	cores := int(C.raftyard_node_cores(node))
	for len(s.all) < cores {
		if err := s.add(node); err != nil {
			return err
		}
	}

	s.hashed = s.all
	if cores == 1 || concurrentCompletions {
		return nil
	}

	if err := s.add(node); err != nil {
		return err
	}
	for _, hashed := range s.hashed {
		hashed.async = s.all[cores]
	}
	return nil
}

func (s *shards) add(node *C.raftyard_node) error {
	queue, err := newQueue()
	if err != nil {
		return err
	}

	added := newShard()
	added.node = node
	added.queue = queue
	added.outbox.open(node, queue.handle, &added.inFlight)
	go added.inFlight.deliver(queue, added.delivered)

	s.all = append(s.all, added)
	return nil
}

func (s *shards) first() *shard {
	if len(s.all) == 0 {
		return unopened
	}
	return s.all[0]
}

func (s *shards) ofGroup(id u64) *shard {
	if len(s.hashed) <= 1 {
		return s.first()
	}

	// The multiplication also spreads ids that are multiples of the number of shards.
	mixed := uint64(id) * 0x9e3779b97f4a7c15 >> 32
	return s.hashed[mixed%uint64(len(s.hashed))]
}

func (s *shards) ofKey(key []byte) *shard {
	if len(s.hashed) <= 1 {
		return s.first()
	}
	return s.hashed[maphash.Bytes(keySeed, key)%uint64(len(s.hashed))]
}

// flush passes all waiting proposals to the library.
func (s *shards) flush() {
	for _, shard := range s.all {
		shard.outbox.flush()
	}
}

// stop rejects all later requests. The shards do not use the node afterwards.
func (s *shards) stop() {
	for _, shard := range s.all {
		shard.mutex.Lock()
		shard.node = nil
		shard.mutex.Unlock()

		shard.outbox.close()
	}
}

// free completes the remaining requests of a node that has shut down.
func (s *shards) free() {
	for _, shard := range s.all {
		shard.queue.interrupt()
		<-shard.delivered
		shard.queue.free()
	}
}

// use is like check, for a function that needs the node.
func (s *shard) use(function func(*C.raftyard_node) C.raftyard_code, texts ...string) error {
	s.mutex.RLock()
	defer s.mutex.RUnlock()
	if s.node == nil {
		return closedError(false)
	}

	return check(func() C.raftyard_code { return function(s.node) }, texts...)
}

func (s *shard) send(to receiver, l *limits, send sender) error {
	// A request must not overtake the proposals that its goroutine has made.
	s.async.outbox.flush()

	s.mutex.RLock()
	defer s.mutex.RUnlock()
	if s.node == nil {
		return closedError(false)
	}

	reply := l.wrap(C.raftyard_reply{queue: s.queue.handle, token: s.inFlight.add(to)})
	send(s.node, reply)
	return nil
}

func (s *shard) propose(to receiver, l *limits, proposal C.bridge_proposal, key, command []byte) error {
	// Proposals keep their order only within one outbox.
	if s.async != s {
		s.async.outbox.flush()
	}

	return s.outbox.add(to, l, proposal, key, command)
}
