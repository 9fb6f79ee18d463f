package raftyard

// #include "bridge.h"
import "C"

import (
	"context"
	"time"
	"unsafe"
)

// A Group is a handle for one node's replica of a group. [Node.Group] returns it, and it is cheap to copy.
type Group struct {
	host *host
	id   u64
}

// A Result is the response to a command or a query. A command has its position, and a query has only an index.
type Result struct {
	Position
	Data []byte
}

// An Entry is a committed log entry. The entry with which a leader starts its term has no command and no membership.
type Entry struct {
	Position
	IsCommand bool
	Command   []byte
	// Membership has the new members, or is nil.
	Membership *Membership
}

// Leader is the target of [Group.ProposeOn] and [Group.ReadOn] that stands for the leader known to this node's replica.
const Leader = 0

// ReadMode selects how a read makes sure that its data is current.
type ReadMode uint32

// The modes of reads.
const (
	// A linearizable read on the leader, which confirms its leadership with a majority.
	ReadIndex ReadMode = C.RAFTYARD_READ_INDEX
	// A read on the leader that relies on its lease and on the clocks. It needs the option "leases" on all nodes.
	ReadLease ReadMode = C.RAFTYARD_READ_LEASE
	// A linearizable read on any replica, which asks the leader for the commit index.
	ReadFollower ReadMode = C.RAFTYARD_READ_FOLLOWER
)

var asEntries = resultsAs(func(r *C.raftyard_result) []Entry {
	return goList(r.entries, r.count, func(e *C.raftyard_entry) Entry {
		return Entry{Position{uint64(e.index), uint64(e.term)}, bool(e.is_command), goBytes(e.command), goMembership(e.membership)}
	})
})

// ID returns the group's id.
func (g Group) ID() uint64 { return uint64(g.id) }

// Create creates this node's replica of a new group. Call it on every member's node. A node reopens its groups after a
// restart, and Create then fails with [ErrExists].
func (g Group) Create(ctx context.Context, config GroupConfig) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_create(n, g.id, cMembers(config.Members), cLen(config.Members), u64(config.PreferredLeader), r)
	})
}

// CreateOrJoin creates this node's replica without a replica id. Initial members and later members make the same call,
// with the ids of all members' nodes. It succeeds at once if this node has the replica. Repeat it while it fails with a
// retryable error.
func (g Group) CreateOrJoin(ctx context.Context, nodes []uint64, preferredLeader uint64) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_create_or_join(n, g.id, (*u64)(unsafe.SliceData(nodes)), cLen(nodes), u64(preferredLeader), r)
	})
}

// Join creates an empty replica of a group that exists on other nodes. Its id must be above the group's HighestReplica.
// The replica stays idle until you add it with [Group.ChangeMembers].
func (g Group) Join(ctx context.Context, replica uint64) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_join(n, g.id, u64(replica), r)
	})
}

// Adopt is like Create, but over existing data. Every member must have the same fsynced data, and must report the given
// position when it opens. The index and the term must be above 0. The log continues after that position.
func (g Group) Adopt(ctx context.Context, config GroupConfig, at Position) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_adopt(n, g.id, cMembers(config.Members), cLen(config.Members), u64(config.PreferredLeader), cPosition(at), r)
	})
}

// Export writes a snapshot of this node's replica to a new file, and returns the snapshot's position. The file has
// every write that was acknowledged before the call, so the group needs a majority.
func (g Group) Export(ctx context.Context, path string) (Position, error) {
	result, err := asResult.await(ctx, g.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_export(n, g.id, cString(path), r)
	}, path)
	return result.Position, err
}

// Import is like Create, with the data of a file from [Group.Export]. Use the same file on all members.
func (g Group) Import(ctx context.Context, config GroupConfig, path string) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_import(n, g.id, cMembers(config.Members), cLen(config.Members), u64(config.PreferredLeader), cString(path), r)
	}, path)
}

// Close stops this node's replica without deleting it. Callbacks that were already queued may still run. The replica
// appears as failed until [Group.Restart] or the node's next start opens it.
func (g Group) Close(ctx context.Context) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_close(n, g.id, r)
	})
}

// Restart opens a replica that has failed or is closed.
func (g Group) Restart(ctx context.Context) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_restart(n, g.id, r)
	})
}

// Remove permanently deletes this node's replica, its log and its data. Remove the replica from the membership first.
func (g Group) Remove(ctx context.Context) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_remove(n, g.id, false, r)
	})
}

// RemoveEvenIfMember is like Remove, for deleting a whole group. Call it on all of the group's nodes.
func (g Group) RemoveEvenIfMember(ctx context.Context) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_remove(n, g.id, true, r)
	})
}

// SetOption sets "retain_bytes", "retain_entries", "compact_by_hand", "election_priority" or "witness". The option takes
// effect when the replica is next created or restarted. It is not stored, so pass it in [Config] at every later start.
func (g Group) SetOption(name, value string) error {
	return g.host.use(func(n *C.raftyard_node) C.raftyard_code {
		return C.raftyard_group_set_option(n, g.id, cString(name), cString(value))
	}, name, value)
}

// Propose replicates and applies a command. This node must be the leader.
func (g Group) Propose(ctx context.Context, command []byte) (Result, error) {
	return asResult.wait(ctx, func(to receiver, l *limits) error { return g.propose(to, l, command) })
}

// ProposeAsync is like Propose, but returns at once. The commands that one goroutine proposes to a group are applied in
// that order, unless they fail.
//
// It returns an error only if the node is closed. Otherwise done, which may be nil, is called exactly once, on the
// goroutine that completes all of the node's requests. That function may call ProposeAsync, but must not block, wait for
// a request or close the node. With [Config.ConcurrentCompletions], the node has several such goroutines.
func (g Group) ProposeAsync(command []byte, done func(Result, error)) error {
	return g.propose(completion(done), nil, command)
}

// ProposeAsyncContext is like ProposeAsync, but the request ends with ctx. If ctx has already ended, it returns an error
// and does not call done.
func (g Group) ProposeAsyncContext(ctx context.Context, command []byte, done func(Result, error)) error {
	return startAsync(ctx, completion(done), func(to receiver, l *limits) error { return g.propose(to, l, command) })
}

// Submit is like ProposeAsync, but only a failure is reported, to [Config.OnSubmitFailure]. Use it if your storage's
// Apply completes your requests, because a success then wakes no further goroutine. If Submit returns an error, the
// command was not sent, and is not reported again.
func (g Group) Submit(command []byte) error {
	if len(command) > C.RAFTYARD_BYTES_MAX {
		// The library would reject it without a result.
		return invalid("the command has %d bytes; pass at most %d", len(command), C.RAFTYARD_BYTES_MAX)
	}
	return g.shard().outbox.add(nil, nil, C.bridge_proposal{token: submittedToken, group: g.id}, nil, command)
}

func (g Group) shard() *shard { return g.host.shards.ofGroup(g.id) }

func (g Group) propose(to receiver, l *limits, command []byte) error {
	return g.shard().outbox.add(to, l, C.bridge_proposal{group: g.id}, nil, command)
}

// ProposeOn is like Propose, but forwards the command to the node target, or to the [Leader].
func (g Group) ProposeOn(ctx context.Context, target uint64, command []byte) (Result, error) {
	return asResult.awaitOn(ctx, g.shard(), func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_propose_on(n, g.id, u64(target), cBytes(command), r)
	})
}

// Read passes a query to the Read method of this node's storage.
func (g Group) Read(ctx context.Context, mode ReadMode, query []byte) (Result, error) {
	return asResult.awaitOn(ctx, g.shard(), func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_read(n, g.id, C.uint32_t(mode), cBytes(query), r)
	})
}

// ReadOn is like Read, but forwards the query to the node target, or to the [Leader].
func (g Group) ReadOn(ctx context.Context, target uint64, mode ReadMode, query []byte) (Result, error) {
	return asResult.awaitOn(ctx, g.shard(), func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_read_on(n, g.id, u64(target), C.uint32_t(mode), cBytes(query), r)
	})
}

// ReadStale is like Read on any replica, but the data may be outdated by up to stalenessMax.
func (g Group) ReadStale(ctx context.Context, stalenessMax time.Duration, query []byte) (Result, error) {
	if stalenessMax < 0 {
		return Result{}, negative("stalenessMax")
	}
	return asResult.awaitOn(ctx, g.shard(), func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_read_stale(n, g.id, cMicroseconds(stalenessMax), cBytes(query), r)
	})
}

// ReadBarrier waits until this node has applied every write that was acknowledged before the call, and returns the index.
// You can then read your storage on your own goroutine.
func (g Group) ReadBarrier(ctx context.Context, mode ReadMode) (uint64, error) {
	return asIndex.awaitOn(ctx, g.shard(), func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_read_barrier(n, g.id, C.uint32_t(mode), r)
	})
}

// A Lease is the time in which no other replica can become the leader, unless the leader transfers its leadership.
type Lease struct {
	Term uint64
	End  time.Time
}

type leaseResult struct {
	term      uint64
	remaining time.Duration
}

var asLease = resultsAs(func(r *C.raftyard_result) leaseResult { return leaseResult{uint64(r.term), goDuration(r.number)} })

// Lease returns this leader's lease. It fails like a read with [ReadLease], and during a transfer. The leader also
// transfers its leadership automatically, for example if its disk is full, so use [Group.ReadBarrier] for a
// linearizable read.
func (g Group) Lease(ctx context.Context) (Lease, error) {
	start := time.Now()
	result, err := asLease.awaitOn(ctx, g.shard(), func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_lease(n, g.id, r)
	})
	if err != nil {
		return Lease{}, err
	}
	return Lease{Term: result.term, End: start.Add(result.remaining)}, nil
}

// ChangeMembers changes the members, and returns the index of the change. This node must be the leader.
func (g Group) ChangeMembers(ctx context.Context, c MembershipChange) (uint64, error) {
	return asIndex.await(ctx, g.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_change(n, g.id, cChanges(c.Changes), cLen(c.Changes), cBytes(c.Context), (*u64)(c.ExpectedIndex), r)
	})
}

// ForceMembership makes this replica the only voter of a group that has permanently lost its majority, and returns the
// index of the change. THIS CAN LOSE ACKNOWLEDGED WRITES, so read docs/library/monitoring.md first. The learners are the
// other members that the group should have.
func (g Group) ForceMembership(ctx context.Context, learners []Member) (uint64, error) {
	return asIndex.await(ctx, g.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_force_membership(n, g.id, cMembers(learners), cLen(learners), r)
	})
}

// TransferLeadership hands the leadership to the voter on another node. This node must be the leader. The leadership
// later returns to the preferred leader.
func (g Group) TransferLeadership(ctx context.Context, to uint64) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_transfer_leadership(n, g.id, u64(to), r)
	})
}

// Bind tells this replica which node hosts a member that is listed on a placeholder. The binding is not stored. Binding
// one replica to two nodes CAN LOSE ACKNOWLEDGED WRITES, so read docs/library/nodes.md first.
func (g Group) Bind(ctx context.Context, replica, node uint64) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_bind(n, g.id, u64(replica), u64(node), r)
	})
}

// Campaign starts an election. It cannot depose a leader that is in contact with a majority.
func (g Group) Campaign(ctx context.Context) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_campaign(n, g.id, r)
	})
}

// Entries returns the applied entries from first up to and including last, but only about bytesMax bytes of them.
func (g Group) Entries(ctx context.Context, first, last uint64, bytesMax int) ([]Entry, error) {
	if bytesMax < 0 {
		return nil, negative("bytesMax")
	}
	return asEntries.await(ctx, g.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_entries(n, g.id, u64(first), u64(last), C.size_t(bytesMax), r)
	})
}

// WaitApplied returns once this node has applied the entry at index, or fails if the replica stops first. It needs no
// leader, so it can wait for the replay of the option "replay_on_open".
func (g Group) WaitApplied(ctx context.Context, index uint64) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_wait_applied(n, g.id, u64(index), r)
	})
}

// FirstIndex returns the first index that the log has not compacted. It also works on a closed replica.
func (g Group) FirstIndex(ctx context.Context) (uint64, error) {
	return asIndex.await(ctx, g.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_first_index(n, g.id, r)
	})
}

// LastPosition returns the position of this replica's last entry, which may be uncommitted. Use it to choose the
// replica for [Group.ForceMembership].
func (g Group) LastPosition(ctx context.Context) (Position, error) {
	result, err := asResult.await(ctx, g.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_last_position(n, g.id, r)
	})
	return result.Position, err
}

// Compact discards the log up to and including index, which must be applied and durable. Compaction is automatic unless
// the group has the option "compact_by_hand".
func (g Group) Compact(ctx context.Context, index uint64) error {
	return g.host.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_compact(n, g.id, u64(index), r)
	})
}

// Status returns the status of this node's replica.
func (g Group) Status(ctx context.Context) (GroupStatus, error) {
	return asStatus.await(ctx, g.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_status(n, g.id, r)
	})
}

// Verify compares the checksums that the replicas return within timeout. This node must be the leader.
func (g Group) Verify(ctx context.Context, timeout time.Duration) (Comparison, error) {
	if timeout < 0 {
		return Comparison{}, negative("timeout")
	}
	return asComparison.await(ctx, g.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_group_verify(n, g.id, cMicroseconds(timeout), r)
	})
}
