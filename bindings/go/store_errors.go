package raftyard

// #include "bridge.h"
import "C"

import (
	"errors"
	"fmt"
)

// A StoreErrorKind reports what went wrong in a [PartitionStore]. Wrap it in the error of any method of the store, or
// of its batches, sources and sinks:
//
//	return fmt.Errorf("%w: %w", raftyard.ErrStoreCorrupt, err)
//
// After any other error, a [Cluster] must find the cause from evidence, which takes longer. On a [Node], an error stops
// the same replicas with or without a kind.
type StoreErrorKind uint32

// The kinds of failure that a store can report.
const (
	// Stored data is corrupt or missing. The cluster quarantines the replica whose data the call has read.
	ErrStoreCorrupt StoreErrorKind = C.RAFTYARD_STORE_CORRUPT
	// The disk is full, and the stored data is intact.
	ErrStoreNoSpace StoreErrorKind = C.RAFTYARD_STORE_NO_SPACE
	// The query is invalid, and would fail on every replica. Only that request fails.
	ErrStoreBadQuery StoreErrorKind = C.RAFTYARD_STORE_BAD_QUERY
	// The command fails on every replica, and [WriteBatch.Apply] has undone its writes. Only that request fails.
	ErrStoreBadCommand StoreErrorKind = C.RAFTYARD_STORE_BAD_COMMAND
	// The application is closing its storage, and has skipped the call. The replica stops, but no error is logged.
	ErrStoreClosing StoreErrorKind = C.RAFTYARD_STORE_CLOSING
	// The command would add data although [Request.Full] is set, and [WriteBatch.Apply] has undone its writes. Only
	// that request fails, with [ErrDiskFull].
	ErrStorePartitionFull StoreErrorKind = C.RAFTYARD_STORE_PARTITION_FULL
)

// Error describes the kind.
func (k StoreErrorKind) Error() string {
	switch k {
	case ErrStoreCorrupt:
		return "the store is corrupt"
	case ErrStoreNoSpace:
		return "the store has no space"
	case ErrStoreBadQuery:
		return "the query is invalid"
	case ErrStoreBadCommand:
		return "the command is invalid"
	case ErrStoreClosing:
		return "the store is closing"
	case ErrStorePartitionFull:
		return "the partition is full"
	}
	return fmt.Sprintf("store error %d", uint32(k))
}

// fail reports the error of a callback to the library.
func fail(output *C.raftyard_output, err error) C.raftyard_code {
	if kind, ok := errors.AsType[StoreErrorKind](err); ok {
		return C.raftyard_output_fail_as(output, C.uint32_t(kind), cMessage(err))
	}
	return C.raftyard_output_fail(output, cMessage(err))
}
