package raftyard

// #include "bridge.h"
import "C"

import (
	"errors"
	"fmt"
)

// An Engine holds the data of one group. Embed [EngineDefaults], and implement at least Apply. The calls to one engine
// never overlap, and different engines run concurrently. Without Snapshot and Restore, a new or lagging replica cannot
// catch up with a compacted log.
type Engine interface {
	// Apply applies at least one command, in log order. Store the position of the last command atomically with their
	// effects.
	Apply(commands []*Command) error
	// Durable returns the position up to which the data has been fsynced. After opening, that must be exactly the position
	// of the data. It is called after every batch, so keep it cheap. With the default, the engine is in memory: it must
	// open empty, and Raftyard keeps its snapshots in the log. Your own method cannot return [ErrDeclined].
	Durable() (Position, error)
	// Read returns the response to a query.
	Read(query []byte) ([]byte, error)
	// Snapshot captures the effects of exactly the commands applied so far. After [ErrDeclined], it is called again later.
	Snapshot() (Source, error)
	// Restore starts to receive a snapshot that replaces the data. After [ErrDeclined], the leader tries again later.
	Restore() (Sink, error)
	// Checksum is like Snapshot, but the bytes are hashed to compare replicas. Equal data must give equal bytes.
	Checksum() (Source, error)
	// HasData reports whether an engine that has applied nothing has data anyway. Raftyard then rejects the engine.
	HasData() (bool, error)
	// OnOpen receives the position after which commands will be applied, the members there, and the current term.
	OnOpen(at Position, members *Membership, term uint64) error
	// ApplyMembership receives a committed membership change, in log order with the commands.
	ApplyMembership(members *Membership) error
	// OnLeaderChange receives the leader's node, or 0. This is only a hint, because the leader may have changed again.
	OnLeaderChange(leader, term uint64)
	// OnFatal is called when a failed callback has stopped the replica. Close follows.
	OnFatal(reason string)
	// Destroy durably deletes the data and the position, because the replica is being removed. Close follows.
	Destroy() error
	// Close is the last call, and must not delete data. The engine's sources and sinks are closed. An error is only logged.
	Close() error

	mustEmbedEngineDefaults()
}

// EngineDefaults implements the optional methods of an [Engine].
type EngineDefaults struct{}

var errInMemory = errors.New("raftyard: the engine is in memory")

// Durable declares that the engine is in memory.
func (EngineDefaults) Durable() (Position, error) { return Position{}, errInMemory }

// Read returns an empty response.
func (EngineDefaults) Read([]byte) ([]byte, error) { return nil, nil }

// Snapshot declines.
func (EngineDefaults) Snapshot() (Source, error) { return Source{}, ErrDeclined }

// Restore declines.
func (EngineDefaults) Restore() (Sink, error) { return Sink{}, ErrDeclined }

// Checksum declines.
func (EngineDefaults) Checksum() (Source, error) { return Source{}, ErrDeclined }

// HasData returns false.
func (EngineDefaults) HasData() (bool, error) { return false, nil }

// OnOpen does nothing.
func (EngineDefaults) OnOpen(Position, *Membership, uint64) error { return nil }

// ApplyMembership does nothing.
func (EngineDefaults) ApplyMembership(*Membership) error { return nil }

// OnLeaderChange does nothing.
func (EngineDefaults) OnLeaderChange(_, _ uint64) {}

// OnFatal does nothing.
func (EngineDefaults) OnFatal(string) {}

// Destroy does nothing.
func (EngineDefaults) Destroy() error { return nil }

// Close does nothing.
func (EngineDefaults) Close() error { return nil }

func (EngineDefaults) mustEmbedEngineDefaults() {}

// OpenEngines starts a node that has a separate engine for each group. It calls open, possibly concurrently, for every
// existing group, and whenever a group is created or restarted. That function must fsync any writes that are visible but
// not durable.
func OpenEngines(config Config, open func(group uint64) (Engine, error)) (*Node, error) {
	if open == nil {
		return nil, invalid("open is nil; pass a function that opens an engine")
	}
	return openNode(&config, engineFactory(open), func(o *C.raftyard_options, state C.uintptr_t, n **C.raftyard_node) C.raftyard_code {
		return C.bridge_open_engines(o, state, n)
	})
}

type engineFactory func(group uint64) (Engine, error)

func (open engineFactory) handle(c call) error {
	if c.args.op != C.OP_OPEN {
		return nil
	}
	engine, err := open(uint64(c.args.group))
	return c.returnCallee(engineCallee{engine}, engine == nil, err)
}

type engineCallee struct{ Engine }

func (e engineCallee) handle(c call) error {
	switch args := c.args; args.op {
	case C.OP_APPLY:
		buffers := c.takeBuffers(0, int(args.count))
		if err := e.Apply(buffers.addCommands((*C.raftyard_command)(args.in), args.count)); err != nil {
			return err
		}
		buffers.finish(args.output)
		if args.out != nil {
			return c.returnPosition(e.durableAfterApply())
		}
	case C.OP_DURABLE:
		return c.returnPosition(e.durable())
	case C.OP_READ:
		return c.returnBytes(e.Read(c.bytes()))
	case C.OP_SNAPSHOT:
		return c.returnSource(e.Snapshot())
	case C.OP_RESTORE:
		return c.returnSink(e.Restore())
	case C.OP_CHECKSUM:
		return c.returnSource(e.Checksum())
	case C.OP_HAS_DATA:
		return c.returnBool(e.HasData())
	case C.OP_OPENED:
		return e.OnOpen(goPosition(args.position), goMembership((*C.raftyard_membership)(args.in)), uint64(args.term))
	case C.OP_APPLY_MEMBERSHIP:
		return e.ApplyMembership(goMembership((*C.raftyard_membership)(args.in)))
	case C.OP_LEADER_CHANGE:
		e.OnLeaderChange(uint64(args.leader), uint64(args.term))
	case C.OP_FATAL:
		e.OnFatal(C.GoString((*C.char)(args.in)))
	case C.OP_DESTROY:
		return e.Destroy()
	case C.OP_FREE:
		return e.Close()
	}
	return nil
}

// durable lets only the default decline. An engine that has declined is never asked again, and its log is compacted
// without regard to what it has fsynced.
func (e engineCallee) durable() (Position, error) {
	position, err := e.Durable()
	switch {
	case errors.Is(err, errInMemory):
		err = ErrDeclined
	case errors.Is(err, ErrDeclined):
		err = errors.New("this method cannot decline; return the zero Position for empty storage")
	}
	return position, err
}

// durableAfterApply names its method in an error, because the library knows only that the batch has failed.
func (e engineCallee) durableAfterApply() (Position, error) {
	position, err := e.durable()
	switch {
	case errors.Is(err, ErrDeclined):
		err = errors.New("its call of Durable has returned the default; always report a position")
	case err != nil:
		err = fmt.Errorf("its call of Durable has returned an error: %w", err)
	}
	return position, err
}
