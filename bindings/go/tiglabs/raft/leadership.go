//go:build cgo && linux

package raft

import (
	"sync/atomic"
	"time"
)

var processStart = time.Now()

// reign is a leader and its term.
type reign struct {
	leader, term uint64
	// isAnnounced is set once HandleLeaderChange has returned.
	isAnnounced atomic.Bool
	// confirmed is the time since processStart at which this node, as the leader, last reached a majority.
	confirmed atomic.Uint64
}

// leadership caches the leader. It does not use the engine's callback, which would wait for a blocked Apply.
type leadership struct {
	current atomic.Pointer[reign]
	notices serial
}

// update stores a new leader or term, and queues the calls of notify. Only one goroutine may call it.
func (l *leadership) update(leader, term uint64, notify func(leader uint64)) {
	old, next := l.current.Load(), &reign{leader: leader, term: term}
	if old.leader == leader && old.term == term {
		return
	}
	next.confirmed.Store(uint64(time.Since(processStart)))
	l.current.Store(next)
	if old.leader == NoLeader && leader == NoLeader {
		return
	}
	l.notices.add(func() {
		if old.leader == leader {
			// Another node may have led between the two terms.
			notify(NoLeader)
		}
		notify(leader)
		next.isAnnounced.Store(true)
	})
}

// visible hides this node's leadership until it has been announced, and after its lease has expired.
func (l *leadership) visible(config *Config) (leader, term uint64) {
	current := l.current.Load()
	if current.leader == config.NodeID {
		// With LeaseCheck, followers wait for two election timeouts.
		expiry := time.Duration(current.confirmed.Load()) + config.electionTimeout()*3/2
		if !current.isAnnounced.Load() || config.LeaseCheck && time.Since(processStart) > expiry {
			return NoLeader, current.term
		}
	}
	return current.leader, current.term
}

// renewLeases pings each node once, and confirms the leaderships whose majority responds. The library's leader steps
// down only after the longest election timeout, which is too late for applications that serve reads if IsLeader is true.
func renewLeases(h *host) {
	start := uint64(time.Since(processStart))
	onReply := map[uint64][]func(){}
	for _, r := range h.replicas() {
		current := r.leadership.current.Load()
		if current.leader != h.config.NodeID {
			continue
		}
		voters, replies := r.peers.voters(), new(atomic.Int64)
		for _, node := range voters {
			onReply[node] = append(onReply[node], func() {
				if 2*int(replies.Add(1)) > len(voters) {
					raise(&current.confirmed, start)
				}
			})
		}
	}
	for node := range onReply {
		go func(node uint64) {
			if node != h.config.NodeID {
				if _, err := call(h, node, callPing, 0, 0); err != nil {
					return
				}
			}
			for _, count := range onReply[node] {
				count()
			}
		}(node)
	}
}
