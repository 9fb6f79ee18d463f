package raftyard

// #include "bridge.h"
import "C"

import (
	"time"
	"unsafe"
)

// An Operation is a repair, a move or a merge that runs or waits.
type Operation struct {
	// Group is the partition's group, or 1 for the catalog.
	Group  uint64
	Reason OperationReason
	State  OperationState
	// Text has the reason and the state in words, with the remedy if the operation is stuck.
	Text string
	// Targets has the nodes that receive a copy or the leadership. It is empty until the operation runs.
	Targets []uint64
	// Remaining is the time until a running operation is retried unless it makes progress, or 0.
	Remaining time.Duration
	// Failures is the number of earlier attempts that have failed.
	Failures int
	// Bytes is the estimated size of the copies of a running operation, or 0. The targets have received BytesDone.
	Bytes, BytesDone uint64
}

// An OperationReason explains why a cluster changes a partition. Later releases may add reasons.
type OperationReason uint32

// The reasons for an operation.
const (
	// A copy is missing, or is on a node that is down.
	ReasonRepair OperationReason = C.RAFTYARD_REASON_REPAIR
	// A replica is on a node that is drained or is being removed.
	ReasonDrain OperationReason = C.RAFTYARD_REASON_DRAIN
	// The partition has more replicas than it should have.
	ReasonSurplus OperationReason = C.RAFTYARD_REASON_SURPLUS
	// The replicas can be spread over more zones.
	ReasonZones OperationReason = C.RAFTYARD_REASON_ZONES
	// A node is running out of space.
	ReasonSpace OperationReason = C.RAFTYARD_REASON_SPACE
	// A node has more data than the others.
	ReasonBalance OperationReason = C.RAFTYARD_REASON_BALANCE
	// Another voter should lead. No data is copied.
	ReasonLeader OperationReason = C.RAFTYARD_REASON_LEADER
	// The partition absorbs its right neighbour.
	ReasonMerge OperationReason = C.RAFTYARD_REASON_MERGE
)

// An OperationState shows that an operation runs, or why it waits. Later releases may add states.
type OperationState uint32

// The states of an operation.
const (
	// The operation has started.
	OperationRunning OperationState = C.RAFTYARD_OPERATION_RUNNING
	// The nodes are busy with other copies, or a node was added or removed a moment ago.
	OperationQueued OperationState = C.RAFTYARD_OPERATION_QUEUED
	// The operation waits after a failed attempt.
	OperationBackingOff OperationState = C.RAFTYARD_OPERATION_BACKING_OFF
	// A working replica stays, because another replica of the partition does not work.
	OperationMemberFailed OperationState = C.RAFTYARD_OPERATION_MEMBER_FAILED
	// Too few of the partition's voters work to change its members.
	OperationNoMajority OperationState = C.RAFTYARD_OPERATION_NO_MAJORITY
	// No other node is healthy and has space in a suitable zone.
	OperationNoTarget OperationState = C.RAFTYARD_OPERATION_NO_TARGET
	// At least half of the nodes have failed, so the cluster waits for them.
	OperationOutage OperationState = C.RAFTYARD_OPERATION_OUTAGE
)

func goOperation(o *C.raftyard_operation_info) Operation {
	return Operation{
		Group:     uint64(o.group),
		Reason:    OperationReason(o.reason),
		State:     OperationState(o.state),
		Text:      C.GoString(o.text),
		Targets:   goIDs(o.targets, o.target_count),
		Remaining: goDuration(o.remaining_us),
		Failures:  int(o.failures),
		Bytes:     uint64(o.bytes),
		BytesDone: uint64(o.bytes_done),
	}
}

func goOperationCounts(first *C.raftyard_operation_count, states C.size_t) map[OperationState]int {
	counts := map[OperationState]int{}
	for _, item := range unsafe.Slice(first, states) {
		counts[OperationState(item.state)] = int(item.count)
	}
	return counts
}
