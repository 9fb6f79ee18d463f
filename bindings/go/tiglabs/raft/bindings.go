//go:build cgo && linux

package raft

import (
	"fmt"
	"slices"
	"sync/atomic"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
)

// knownLogs lists which logs have used the replica ids of a raft. It is stored in the journal of its log.
type knownLogs struct {
	Bound []binding
	// Adopted is the highest replica id whose member may have voted with a log of tiglabs/raft.
	Adopted uint64
	Added   []addition
}

type binding struct{ Replica, Log uint64 }

// addition states that a member was added after an installation of its server had started. No earlier installation
// can have used that replica id.
type addition struct{ Replica, Installation uint64 }

func (k *knownLogs) noteAdditions(additions ...addition) {
	for _, added := range additions {
		if !slices.Contains(k.Added, added) {
			k.Added = append(slices.Clip(k.Added), added)
		}
	}
}

// logOf returns 0 if the member's log is unknown.
func (k knownLogs) logOf(member raftyard.Member) uint64 {
	if !layout.IsPlaceholder(member.Node) {
		return member.Node
	}

	for _, bound := range k.Bound {
		if bound.Replica == member.Replica && layout.Placeholder(layout.Server(bound.Log)) == member.Node {
			return bound.Log
		}
	}
	return 0
}

// add keeps the first log of each replica, and never changes a list that another goroutine may read.
func (k *knownLogs) add(replica, log uint64) {
	member := raftyard.Member{Replica: replica, Node: layout.Placeholder(layout.Server(log))}
	if !layout.IsPlaceholder(log) && k.logOf(member) == 0 {
		k.Bound = append(slices.Clip(k.Bound), binding{replica, log})
	}
}

// bindings ties each member of a replica to one log. A binding is durable before the library accepts a vote or an
// acknowledgement under it, so no empty log can continue under the same id. Only the lifecycle may change them.
type bindings struct {
	replica *replica
	stored  atomic.Pointer[knownLogs]
	// published is the replica id that peers may bind to this log, or 0.
	published atomic.Uint64
	// added is the last member that this replica has added as the leader.
	added atomic.Pointer[addition]
	// announced is the index of the last membership that this replica has announced as the leader.
	announced uint64
}

func (b *bindings) name() string { return recordName(b.replica.config.ID, logsSuffix) }

func (b *bindings) known() knownLogs {
	if stored := b.stored.Load(); stored != nil {
		return *stored
	}
	return knownLogs{}
}

func (b *bindings) load() error {
	var known knownLogs
	defer b.stored.Store(&known)
	return b.replica.disk.registry.journal.get(b.name(), &known)
}

func (b *bindings) replace(next knownLogs) error {
	current := b.known()
	if next.Adopted == current.Adopted && slices.Equal(next.Bound, current.Bound) && slices.Equal(next.Added, current.Added) {
		return nil
	}

	err := b.replica.disk.registry.journal.set(b.name(), next)
	if err == nil {
		b.stored.Store(&next)
	}
	return err
}

// update binds the members whose logs are known, and asks the others. The status has the ids of logs.
func (b *bindings) update(status raftyard.GroupStatus, isTick bool) error {
	r := b.replica
	isNew := b.published.Load() != status.Replica
	if isNew {
		r.host.ledger.recordReplica(r.config.ID, r.disk.id, status.Replica)
		b.published.Store(status.Replica)
	}

	// If the disk is full, the earlier bindings must still take effect.
	additions := len(b.known().Added)
	failure := b.replace(b.learn(status))
	hasNews := status.Membership.Index != b.announced || len(b.known().Added) > additions

	var unknown []uint64
	for _, member := range status.Membership.Members {
		log := b.known().logOf(member)
		if log == 0 {
			unknown = append(unknown, layout.Server(member.Node))
		} else if log != member.Node {
			// Without an address, the library keeps asking the resolver.
			r.disk.addresses.add(log)
			if err := r.group.Bind(r.host.ctx, member.Replica, log); err != nil {
				return err
			}
		}
	}

	switch {
	case isNew || status.Role == raftyard.RoleLeader && hasNews:
		b.announced = status.Membership.Index
		r.survey.announce(append(r.survey.servers(), serversOf(status.Membership.Members)...))
	case isTick:
		r.survey.remind(unknown)
	}
	return failure
}

// learn adds the logs that the membership lists, and those that members have reported for themselves.
func (b *bindings) learn(status raftyard.GroupStatus) knownLogs {
	known := b.known()
	known.add(status.Replica, b.replica.disk.id)
	if added := b.added.Load(); added != nil {
		known.noteAdditions(*added)
	}

	for _, member := range status.Membership.Members {
		known.add(member.Replica, member.Node)

		peer := b.replica.survey.last(layout.Server(member.Node))
		if peer.State == stateRunning && peer.Replica == member.Replica {
			known.add(peer.Replica, peer.Log)
			known.noteAdditions(peer.Added...)
			known.Adopted = max(known.Adopted, peer.Adopted)
		}
	}
	return known
}

// checkOwner fails if a member that was unreachable when this replica was created knows another log under its id.
func (b *bindings) checkOwner(status raftyard.GroupStatus) error {
	r := b.replica
	own := raftyard.Member{Replica: status.Replica, Node: layout.Placeholder(r.host.config.NodeID)}

	for _, member := range status.Membership.Members {
		server := layout.Server(member.Node)
		peer := r.survey.last(server)

		if log := peer.logOf(own); peer.Replica == member.Replica && log != 0 && log != r.disk.id {
			return fmt.Errorf("node %d knows an earlier log of this replica; delete the directory and the state "+
				"machine's data, and create the replica again", server)
		}
	}
	return nil
}
