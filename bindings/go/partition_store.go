package raftyard

// #include "bridge.h"
import "C"

import (
	"errors"
	"fmt"
)

// A PartitionStore is the ordered key-value database of a [Cluster]'s node. Embed [PartitionStoreDefaults], which has
// Checksum, Space and OnEvent. One batch or snapshot is written at a time. All other calls may overlap with a write and
// with each other.
type PartitionStore interface {
	// Records returns every stored record, in any order.
	Records() ([]Record, error)
	// Begin starts an atomic write.
	Begin() (WriteBatch, error)
	// Sync fsyncs everything that was written before the call started.
	Sync() error
	// Read returns the response to a query. It must see each batch completely or not at all. An error or a panic fails
	// only the query.
	Read(query Request) ([]byte, error)
	// Snapshot captures your data in a range.
	Snapshot(keys Range) (Source, error)
	// Restore starts to receive a snapshot of a range.
	Restore(keys Range) (Sink, error)
	// Measure returns the approximate size of your data in a range, and a key that roughly halves the data. Without that
	// key, the partition is not split.
	Measure(keys Range) (bytes uint64, middle []byte, err error)
	// HasData reports whether a range contains any of your keys.
	HasData(keys Range) (bool, error)
	// Checksum is like Snapshot, but the bytes are hashed to compare replicas. Equal data must give equal bytes.
	Checksum(keys Range) (Source, error)
	// Space returns the size and the free space of the disk, so that the cluster does not overfill this node.
	Space() (capacity, available uint64, err error)
	// OnEvent receives a change after it was written. After a crash, an event may be repeated or missing.
	OnEvent(event PartitionEvent)

	mustEmbedPartitionStoreDefaults()
}

// A PairScanner is a [PartitionStore] that can serve the scans of a [Cluster].
type PairScanner interface {
	// ScanPairs passes your pairs in a range to visit, in the given order, until visit returns false. All pairs must
	// come from one consistent view. The function visit copies what it needs, and is valid until ScanPairs returns.
	ScanPairs(keys Range, direction Direction, visit func(key, value []byte) bool) error
}

// A UnitNamer is a [PartitionStore] whose keys form units, such as tenants or rows. No partition boundary is placed
// inside a unit, so one command may change all its keys.
type UnitNamer interface {
	// UnitLength returns the length of the prefix that names the unit of key, or 0 if the key has no unit. All keys
	// with that prefix must have the same result. The method must accept any bytes, and must not block.
	UnitLength(key []byte) int
}

// A DamageReporter is a [PartitionStore] whose background work, such as a compaction, can find damage in data that no
// request reads. The cluster then replaces the affected replicas.
type DamageReporter interface {
	// KnownDamage returns the corruption or the unreadable sector that was found in your data in a range, or nil. Report
	// the damage until that data has been cleared or replaced, and never afterwards. The method is called several times
	// per second, and must not block or read the disk.
	KnownDamage(keys Range) error
}

// A WriteBatch is one atomic write, which may span several partitions. This interface never gets new methods.
type WriteBatch interface {
	// Apply applies a command, and returns its response. The command must see the earlier commands of its batch.
	// With [Config.ReuseBuffers], the next command overwrites Key, Data and Range, so do not keep them until Commit.
	// To reject a command, undo its writes, and wrap [ErrStoreBadCommand].
	Apply(command Request) ([]byte, error)
	// Clear deletes your data in a range. A batch that clears a range contains no commands.
	Clear(keys Range) error
	// Commit writes the batch and the records atomically. The write must be visible afterwards, but need not be fsynced.
	Commit(records []Record) error
	// Close is the last call, and discards the batch unless it was committed. An error is only logged.
	Close() error
}

// A WritesHasher is a [WriteBatch] that lets the cluster notice within seconds if replicas write different data.
type WritesHasher interface {
	// WritesHash returns a hash of the last command's writes. Equal writes must give equal hashes on all nodes, however
	// the commands are batched.
	WritesHash() uint64
}

// A WritesSizer is a [WriteBatch] whose size the cluster limits. When the batch has written 4 MiB, the cluster commits
// it and continues in a new one. The cluster also admits only as many commands as the store would write soon.
type WritesSizer interface {
	// WrittenBytes returns about how many bytes the batch has written so far.
	WrittenBytes() int
}

// PartitionStoreDefaults implements the optional methods of a [PartitionStore].
type PartitionStoreDefaults struct{}

// Checksum declines.
func (PartitionStoreDefaults) Checksum(Range) (Source, error) { return Source{}, ErrDeclined }

// Space declines.
func (PartitionStoreDefaults) Space() (capacity, available uint64, err error) {
	return 0, 0, ErrDeclined
}

// OnEvent does nothing.
func (PartitionStoreDefaults) OnEvent(PartitionEvent) {}

func (PartitionStoreDefaults) mustEmbedPartitionStoreDefaults() {}

type partitionStoreCallee struct {
	PartitionStore
	isShortQuery func(key, query []byte) bool
}

func (s partitionStoreCallee) handle(c call) error {
	switch args := c.args; args.op {
	case C.OP_RECORDS:
		records, err := s.Records()
		for _, record := range records {
			C.raftyard_output_add_record(args.output, cBytes(record.Key), cBytes(record.Value))
		}
		return err
	case C.OP_BEGIN:
		batch, err := s.Begin()
		hasher, _ := batch.(WritesHasher)
		sizer, _ := batch.(WritesSizer)
		return c.returnCallee(&batchCallee{WriteBatch: batch, hasher: hasher, sizer: sizer}, batch == nil, err)
	case C.OP_SYNC:
		return s.Sync()
	case C.OP_READ:
		return c.returnBytes(s.Read(goRequest((*C.raftyard_request)(args.in), new([]byte))))
	case C.OP_SNAPSHOT:
		return c.returnSource(s.Snapshot(c.keys()))
	case C.OP_RESTORE:
		return c.returnSink(s.Restore(c.keys()))
	case C.OP_MEASURE:
		bytes, middle, err := s.Measure(c.keys())
		*(*uint64)(args.out) = bytes
		return c.returnBytes(middle, err)
	case C.OP_HAS_DATA:
		return c.returnBool(s.HasData(c.keys()))
	case C.OP_CHECKSUM:
		return c.returnSource(s.Checksum(c.keys()))
	case C.OP_SPACE:
		capacity, available, err := s.Space()
		results := (*[2]*uint64)(args.out)
		*results[0], *results[1] = capacity, available
		return err
	case C.OP_SCAN_FORWARD:
		return s.scan(c, Forward)
	case C.OP_SCAN_BACKWARD:
		return s.scan(c, Backward)
	case C.OP_UNIT_LENGTH:
		if namer, ok := s.PartitionStore.(UnitNamer); ok {
			*(*C.size_t)(args.out) = C.size_t(max(0, namer.UnitLength(c.bytes())))
		}
	case C.OP_IS_SHORT_QUERY:
		arguments := (*[2]C.raftyard_bytes)(args.in)
		return c.returnBool(s.isShortQuery(borrow(arguments[0]), borrow(arguments[1])), nil)
	case C.OP_KNOWN_DAMAGE:
		return s.knownDamage(c.keys())
	case C.OP_EVENT:
		s.OnEvent(goPartitionEvent((*C.raftyard_partition_event)(args.in)))
	}
	return nil
}

func (s partitionStoreCallee) knownDamage(keys Range) error {
	reporter, ok := s.PartitionStore.(DamageReporter)
	if !ok {
		return nil
	}

	err := reporter.KnownDamage(keys)
	if err == nil || errors.Is(err, ErrStoreCorrupt) {
		return err
	}
	return fmt.Errorf("%w: %v", ErrStoreCorrupt, err)
}

func (s partitionStoreCallee) scan(c call, direction Direction) error {
	scanner, ok := s.PartitionStore.(PairScanner)
	if !ok {
		return ErrDeclined
	}

	visitor := (*C.raftyard_visitor)(c.args.out)
	return scanner.ScanPairs(c.keys(), direction, func(key, value []byte) bool {
		return bool(C.bridge_visit(visitor, cData(key), cLen(key), cData(value), cLen(value)))
	})
}

type batchCallee struct {
	WriteBatch
	// hasher and sizer are each the batch, or nil.
	hasher WritesHasher
	sizer  WritesSizer
	// buffer holds the bytes of the last command.
	buffer []byte
}

func (b *batchCallee) handle(c call) error {
	switch args := c.args; args.op {
	case C.OP_APPLY:
		if !c.reuseBuffers {
			b.buffer = nil
		}

		response, err := b.Apply(goRequest((*C.raftyard_request)(args.in), &b.buffer))
		results := (*[2]uint64)(args.out)
		if err == nil && b.hasher != nil {
			results[0] = b.hasher.WritesHash()
		}
		if err == nil && b.sizer != nil {
			results[1] = uint64(max(0, b.sizer.WrittenBytes()))
		}
		return c.returnBytes(response, err)
	case C.OP_CLEAR:
		return b.Clear(c.keys())
	case C.OP_COMMIT:
		return b.Commit(goList((*C.raftyard_record)(args.in), args.count, goRecord))
	case C.OP_FREE:
		return b.Close()
	}
	return nil
}
