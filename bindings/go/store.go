package raftyard

// #include "bridge.h"
import "C"

import "unsafe"

// A Store keeps all groups of a node in one database. Embed [StoreDefaults], and implement at least Open, Apply, Sync and
// Destroy. The calls for one group never overlap, and neither do two calls of Apply or of Sync. All other calls may run
// concurrently. Without Snapshot and Restore, a new or lagging replica cannot catch up with a compacted log.
type Store interface {
	// Open returns the position of a group's data, or the zero position. Raftyard replays all entries after it.
	Open(group uint64) (Position, error)
	// Apply applies the commands of several groups, without an fsync. An error or a panic stops all of their replicas.
	Apply(batches []*Batch) error
	// Sync fsyncs everything that was written before the call started.
	Sync() error
	// Destroy deletes a group's data and its position, because the replica is being removed.
	Destroy(group uint64) error
	// Read returns the response to a query.
	Read(group uint64, query []byte) ([]byte, error)
	// Snapshot captures a group's data. After [ErrDeclined], it is called again later.
	Snapshot(group uint64) (Source, error)
	// Restore starts to receive the snapshot that has this header. After [ErrDeclined], the leader tries again soon.
	Restore(group uint64, header []byte) (Sink, error)
	// Checksum is like Snapshot, but the bytes are hashed to compare replicas. Equal data must give equal bytes.
	Checksum(group uint64) (Source, error)
	// OnLeaderChange receives the leader's node, or 0. This is only a hint, because the leader may have changed again.
	OnLeaderChange(group, leader uint64)

	mustEmbedStoreDefaults()
}

// A Batch has any number of one group's commands, which may be followed by a membership change. The struct is reused
// after Apply returns.
type Batch struct {
	Group uint64
	// Position must be stored atomically with the effects of the commands, even if there are no commands.
	Position Position
	Commands []*Command
	// Membership has the new members, or is nil.
	Membership *Membership
	// NeedsResponses is false if the responses are discarded, as on a follower. Your data must not depend on it.
	NeedsResponses bool
	// Err may be set by Apply to stop only this group's replica. Write neither its data nor its position then.
	Err error
}

// StoreDefaults implements the optional methods of a [Store].
type StoreDefaults struct{}

// Read returns an empty response.
func (StoreDefaults) Read(uint64, []byte) ([]byte, error) { return nil, nil }

// Snapshot declines.
func (StoreDefaults) Snapshot(uint64) (Source, error) { return Source{}, ErrDeclined }

// Restore declines.
func (StoreDefaults) Restore(uint64, []byte) (Sink, error) { return Sink{}, ErrDeclined }

// Checksum declines.
func (StoreDefaults) Checksum(uint64) (Source, error) { return Source{}, ErrDeclined }

// OnLeaderChange does nothing.
func (StoreDefaults) OnLeaderChange(_, _ uint64) {}

func (StoreDefaults) mustEmbedStoreDefaults() {}

// OpenStore starts a node that keeps all of its groups in one database. Close the database after the node.
func OpenStore(config Config, store Store) (*Node, error) {
	if store == nil {
		return nil, invalid("the store is nil; pass a Store")
	}
	return openNode(&config, storeCallee{store}, func(o *C.raftyard_options, state C.uintptr_t, n **C.raftyard_node) C.raftyard_code {
		return C.bridge_open_store(o, config.flags(), state, n)
	})
}

type storeCallee struct{ Store }

func (s storeCallee) handle(c call) error {
	switch group := uint64(c.args.group); c.args.op {
	case C.OP_OPEN:
		return c.returnPosition(s.Open(group))
	case C.OP_APPLY:
		return s.apply(c)
	case C.OP_SYNC:
		return s.Sync()
	case C.OP_DESTROY:
		return s.Destroy(group)
	case C.OP_READ:
		return c.returnBytes(s.Read(group, c.bytes()))
	case C.OP_SNAPSHOT:
		return c.returnSource(s.Snapshot(group))
	case C.OP_RESTORE:
		return c.returnSink(s.Restore(group, c.bytes()))
	case C.OP_CHECKSUM:
		return c.returnSource(s.Checksum(group))
	case C.OP_LEADER_CHANGE:
		s.OnLeaderChange(group, uint64(c.args.leader))
	}
	return nil
}

func (s storeCallee) apply(c call) error {
	batches, output := unsafe.Slice((**C.raftyard_batch)(c.args.in), c.args.count), c.args.output
	commands := 0
	for _, batch := range batches {
		commands += int(batch.count)
	}
	buffers := c.takeBuffers(len(batches), commands)
	for _, b := range batches {
		buffers.batches.add(Batch{
			Group: uint64(b.group), Position: goPosition(b.position), Commands: buffers.addCommands(b.commands, b.count),
			Membership: goMembership(b.membership), NeedsResponses: bool(b.needs_responses),
		})
	}
	if err := s.Apply(buffers.batches.pointers); err != nil {
		return err
	}
	for i, batch := range batches {
		if err := buffers.batches.values[i].Err; err != nil {
			C.raftyard_output_fail_group(output, batch.group, cMessage(err))
		}
	}
	buffers.finish(output)
	return nil
}
