//go:build cgo && linux

package raft

import (
	"context"
	"sync/atomic"
	"time"

	"raftyard"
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
	// endReign cancels the context of the current reign.
	endReign context.CancelFunc
	// announced is the argument of the last HandleLeaderChange. Only the notices use it.
	announced uint64
}

// update stores a new leader or term, and queues the calls of HandleLeaderChange. Only one goroutine may call it.
func (l *leadership) update(r *replica, leader, term uint64) {
	old, next := l.current.Load(), &reign{leader: leader, term: term}
	if old.leader == leader && old.term == term {
		return
	}
	next.confirmed.Store(uint64(time.Since(processStart)))
	l.current.Store(next)
	if l.endReign != nil {
		l.endReign()
	}
	ctx, cancel := context.WithCancel(r.ctx)
	l.endReign = cancel
	l.notices.add(func() {
		if l.announced == leader {
			// Another node may have led between the two terms.
			l.announce(r, NoLeader)
		}
		if leader != r.host.config.NodeID || awaitEarlierTerms(ctx, r) {
			l.announce(r, leader)
			next.isAnnounced.Store(true)
		}
	})
}

func (l *leadership) announce(r *replica, leader uint64) {
	if l.announced != leader {
		l.announced = leader
		defer r.host.delayStop()()
		r.guard(func() { r.config.StateMachine.HandleLeaderChange(leader) })
	}
}

// awaitEarlierTerms returns true once a new leader has applied the commands that its predecessors have acknowledged.
// Applications load their caches in HandleLeaderChange, and serve reads as soon as IsLeader is true.
func awaitEarlierTerms(ctx context.Context, r *replica) bool {
	return retry(ctx, func() error {
		if _, err := r.group.ReadBarrier(ctx, raftyard.ReadIndex); err != nil {
			return raftyard.ErrNotReady
		}
		return nil
	}) == nil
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
