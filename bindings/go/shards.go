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
}

// shards spreads requests by their group or key.
type shards struct {
	all []*shard
}

// unopened rejects the requests of a Node or a Cluster that was never opened.
var unopened shard

// open starts the shards. Even after an error, the caller must call stop and free.
func (s *shards) open(node *C.raftyard_node, count int, onFailure submitFailure) error {
	for len(s.all) < count {
		if err := s.add(node, onFailure); err != nil {
			return err
		}
	}
	return nil
}

func (s *shards) add(node *C.raftyard_node, onFailure submitFailure) error {
	queue, err := newQueue()
	if err != nil {
		return err
	}

	added := &shard{node: node, queue: queue, delivered: make(chan struct{})}
	added.inFlight.onSubmitFailure = onFailure
	added.outbox.open(node, queue.handle, &added.inFlight)
	go added.inFlight.deliver(queue, added.delivered)

	s.all = append(s.all, added)
	return nil
}

func (s *shards) first() *shard {
	if len(s.all) == 0 {
		return &unopened
	}
	return s.all[0]
}

func (s *shards) ofGroup(id u64) *shard {
	if len(s.all) <= 1 {
		return s.first()
	}

	// The multiplication also spreads ids that are multiples of the number of shards.
	mixed := uint64(id) * 0x9e3779b97f4a7c15 >> 32
	return s.all[mixed%uint64(len(s.all))]
}

func (s *shards) ofKey(key []byte) *shard {
	if len(s.all) <= 1 {
		return s.first()
	}
	return s.all[maphash.Bytes(keySeed, key)%uint64(len(s.all))]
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
	s.outbox.flush()

	s.mutex.RLock()
	defer s.mutex.RUnlock()
	if s.node == nil {
		return closedError(false)
	}

	reply := l.wrap(C.raftyard_reply{queue: s.queue.handle, token: s.inFlight.add(to)})
	send(s.node, reply)
	return nil
}
