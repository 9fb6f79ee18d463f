//go:build cgo && linux

package raft

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"raftyard"
)

// reign is a leader and its term.
type reign struct {
	leader, term uint64
	// ctx ends with the reign.
	ctx context.Context
	// isAnnounced is set once HandleLeaderChange has returned.
	isAnnounced atomic.Bool
	// noticed is closed after that call, or once the call has been skipped.
	noticed chan struct{}
}

// leadership caches the leader. It does not use the engine's callback, which would wait for a blocked Apply.
type leadership struct {
	current atomic.Pointer[reign]
	lease   lease
	notices serial
	// mu keeps an older status from replacing a newer status.
	mu sync.Mutex
	// endReign cancels the context of the current reign.
	endReign context.CancelFunc
	// announced is the argument of the last HandleLeaderChange. Only the notices use it.
	announced uint64

	// yields is set for a blank replica that has reopened, until it knows a leader. In tiglabs/raft, such a replica has an
	// empty log, and so cannot win against the peer that has the data.
	yields atomic.Bool
	// isDeparting hides the successor of a leader that is removing itself.
	isDeparting atomic.Bool
	// victories counts the reigns of this replica.
	victories atomic.Uint64
	candidacy atomic.Pointer[candidacy]
}

// refresh reads the status, and updates the leader from it.
func (l *leadership) refresh(r *replica) (raftyard.GroupStatus, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	status, err := r.status()
	if err != nil || status.Role == raftyard.RoleFailed {
		status.Leader = NoLeader
		status.Term = l.current.Load().term
	}

	leader := status.Leader
	if status.Role == raftyard.RoleLeader && l.yields.Load() || l.hasLeft(r, status) {
		leader = NoLeader
	}

	l.update(r, leader, status.Term)
	return status, err
}

// hasLeft reports whether this replica follows a leader only to receive its own removal.
func (l *leadership) hasLeft(r *replica, status raftyard.GroupStatus) bool {
	if status.Leader == NoLeader || status.Role == raftyard.RoleLeader {
		return false
	}

	demoted := raftyard.Member{Node: r.host.config.NodeID, Replica: status.Replica, Kind: raftyard.MemberLearner}
	return l.isDeparting.Load() || slices.Contains(status.Membership.Members, demoted)
}

// update stores a new leader or term, and queues the calls of HandleLeaderChange.
func (l *leadership) update(r *replica, leader, term uint64) {
	if old := l.current.Load(); old.leader == leader && old.term == term {
		return
	}
	if l.endReign != nil {
		l.endReign()
	}

	next := &reign{leader: leader, term: term, noticed: make(chan struct{})}
	next.ctx, l.endReign = context.WithCancel(r.ctx)

	leads := leader == r.host.config.NodeID
	release := func() {}
	if leads {
		// No command of this term may be applied before HandleLeaderChange is called.
		release = r.proposals.hold()
		l.victories.Add(1)
	}
	l.current.Store(next)

	l.notices.add(func() {
		defer close(next.noticed)

		// There was an election between any two leaders.
		l.announce(r, NoLeader)

		isCurrent := !leads || awaitEarlierTerms(next.ctx, r)
		if leads && isCurrent && r.host.config.LeaseCheck {
			l.lease.follow(next, r)
		}
		release()
		if isCurrent {
			l.announce(r, leader)
			next.isAnnounced.Store(true)
		}
	})
}

// awaitAnnouncement lets a follower's state machine learn of its leader before it receives that leader's data. The
// wait is bounded, because HandleLeaderChange may be waiting for that data.
func (l *leadership) awaitAnnouncement(r *replica, term uint64) {
	if current := l.current.Load(); current.term < term || current.leader == NoLeader {
		l.refresh(r)
	}

	current := l.current.Load()
	if current.leader == NoLeader || current.leader == r.host.config.NodeID || current.isAnnounced.Load() {
		return
	}

	select {
	case <-current.noticed:
	case <-time.After(r.host.config.electionTimeout()):
	case <-r.ctx.Done():
	}
}

func (l *leadership) announce(r *replica, leader uint64) {
	if l.announced != leader {
		l.announced = leader
		defer r.host.delayStop()()
		r.exclusion.run(r, func() { r.config.StateMachine.HandleLeaderChange(leader) })
	}
}

// awaitEarlierTerms returns true once a new leader has applied the commands that its predecessors have acknowledged.
// Applications load their caches in HandleLeaderChange, and serve reads as soon as IsLeader is true.
func awaitEarlierTerms(ctx context.Context, r *replica) bool {
	return retry(ctx, func() error {
		ctx, cancel := context.WithTimeout(ctx, 8*r.host.config.electionTimeout())
		defer cancel()

		index, err := r.group.ReadBarrier(ctx, raftyard.ReadIndex)
		if err != nil {
			return raftyard.ErrNotReady
		}

		raise(&r.machine.applied, index)
		return nil
	}) == nil
}

// visible hides a leader until it has been announced, and this node's leadership after its lease has expired.
func (l *leadership) visible(config *Config) (leader, term uint64) {
	current := l.current.Load()
	hasExpired := current.leader == config.NodeID && config.LeaseCheck && !l.lease.isValid(current.term)

	if hasExpired || !current.isAnnounced.Load() {
		return NoLeader, current.term
	}
	return current.leader, current.term
}
