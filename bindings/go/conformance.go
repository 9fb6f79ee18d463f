package raftyard

// #include "bridge.h"
import "C"

import (
	"errors"
	"io"
	"time"
)

// A Fixture describes your storage to the conformance kit. docs/library/testing.md is the guide.
//
// Set exactly one of the three Open functions, which receive an existing directory. Several instances are open at once.
// If a store is an [io.Closer], the kit closes it, and may then open the same directory again.
type Fixture struct {
	OpenPartitionStore func(directory string) (PartitionStore, error)
	OpenStore          func(directory string) (Store, error)
	// OpenEngine receives the same directory for all groups of an instance.
	OpenEngine func(directory string, group uint64) (Engine, error)

	// Command encodes a command for a key. Use number, which is random and below one million, to choose among all your
	// kinds of command. Default: the number as decimal text.
	Command func(key []byte, number uint64) []byte
	// Query encodes a query that shows the effects of a key's commands. Default: the empty query.
	Query func(key []byte) []byte
	// Key returns a key for any number. Default: binary keys, including the empty key.
	Key func(number uint64) []byte
	// LosePower simulates a power failure of the open, idle instance in a directory. That instance is then closed and
	// opened again, and should lack some or all of the writes that were not fsynced before this call.
	LosePower func(directory string) error

	// InMemory declares that a store always opens empty, so that the kit does not restart it.
	InMemory bool
	// Set these three fields as in your node's [Config].
	ConcurrentBatches, SerialReads, ReuseBuffers bool
	// Timeout is the time after which one step counts as hanging. Default: 60 seconds.
	Timeout time.Duration
}

// Check checks the storage against the storage contract, and returns a report that lists the skipped checks. An error
// with the code [ErrMachineFailed] has the broken rule, the seed and the steps.
func (f Fixture) Check(seed uint64) (report string, err error) {
	table, err := f.table()
	if err != nil {
		return "", err
	}

	relayOnce.Do(startRelay)

	// The callbacks of a test may call t.Fatal, which exits the goroutine.
	state := register(fixtureCallee{f}, callSettings{surviveGoexit: true, reuseBuffers: f.ReuseBuffers})
	var result *C.raftyard_result
	if err := check(func() C.raftyard_code { return C.bridge_check(&table, state, u64(seed), &result) }); err != nil {
		return "", err
	}

	defer C.raftyard_result_free(result)
	return C.GoString(result.message), nil
}

func (f Fixture) table() (C.raftyard_fixture, error) {
	table := C.bridge_fixture(f.Command != nil, f.Query != nil, f.Key != nil, f.LosePower != nil)
	table.timeout_us = cMicroseconds(f.Timeout)
	if f.InMemory {
		table.flags = C.RAFTYARD_FIXTURE_IN_MEMORY
	}

	openers := 0
	for _, isSet := range []bool{f.OpenPartitionStore != nil, f.OpenStore != nil, f.OpenEngine != nil} {
		if isSet {
			openers++
		}
	}

	switch {
	case openers != 1:
		return table, invalid("set exactly one of OpenPartitionStore, OpenStore and OpenEngine")
	case f.Timeout < 0:
		return table, negative("Timeout")
	}
	return table, nil
}

type fixtureCallee struct{ Fixture }

func (f fixtureCallee) handle(c call) error {
	switch args := c.args; args.op {
	case C.OP_OPEN:
		return f.open(c, C.GoString((*C.char)(args.in)))
	case C.OP_FIXTURE_COMMAND:
		return c.returnBytes(f.Command(c.bytes(), uint64(args.count)), nil)
	case C.OP_FIXTURE_QUERY:
		return c.returnBytes(f.Query(c.bytes()), nil)
	case C.OP_FIXTURE_KEY:
		return c.returnBytes(f.Key(uint64(args.count)), nil)
	case C.OP_FIXTURE_LOSE_POWER:
		return f.LosePower(C.GoString((*C.char)(args.in)))
	}
	return nil
}

func (f fixtureCallee) open(c call, directory string) error {
	config := Config{ConcurrentBatches: f.ConcurrentBatches, SerialReads: f.SerialReads}
	opened := (*C.bridge_storage)(c.args.out)
	opened.flags = config.flags()

	switch {
	case f.OpenPartitionStore != nil:
		opened.kind = C.STORAGE_PARTITIONS
		store, err := f.OpenPartitionStore(directory)
		return c.returnCallee(closingCallee{partitionStoreCallee{PartitionStore: store}, store}, store == nil, err)
	case f.OpenStore != nil:
		opened.kind = C.STORAGE_STORE
		store, err := f.OpenStore(directory)
		return c.returnCallee(closingCallee{storeCallee{store}, store}, store == nil, err)
	}

	opened.kind = C.STORAGE_ENGINES
	open := func(group uint64) (Engine, error) { return f.OpenEngine(directory, group) }
	return c.returnCallee(engineFactory(open), false, nil)
}

// A closingCallee closes its store after the last callback.
type closingCallee struct {
	callee
	store any
}

func (s closingCallee) handle(c call) error {
	err := s.callee.handle(c)
	if closer, ok := s.store.(io.Closer); ok && c.args.op == C.OP_FREE {
		return errors.Join(err, closer.Close())
	}
	return err
}
