package raftyard

// #include "bridge.h"
import "C"

import (
	"context"
	"unsafe"
)

// A PartialRecovery describes what the recovery of some partitions may lose.
type PartialRecovery struct {
	// Text is a description for the operator.
	Text string
	// Ranges are in the order of their keys.
	Ranges []RecoveredRange
}

// A RecoveredRange may lose acknowledged writes in a recovery.
type RecoveredRange struct {
	Range Range
	// Nodes has the nodes whose copy is kept.
	Nodes []uint64
	// CommandsSkipped is the number of later commands that have survived, but cannot be replayed.
	CommandsSkipped uint64
	// Lost reports that no copy has survived, so that the range starts empty.
	Lost bool
	// Differs reports that every surviving copy is quarantined, so that the data may be wrong.
	Differs bool
	// NewerQuarantinedCopy reports that an older, sound copy was preferred to a quarantined copy.
	NewerQuarantinedCopy bool
}

var asPartialRecovery = resultsAs(func(r *C.raftyard_result) PartialRecovery {
	return PartialRecovery{Text: string(borrow(r.data)), Ranges: goList(r.recovered, r.count, goRecoveredRange)}
})

// PlanRecovery is the dry run of RecoverPartitions. It fails if a lost node responds or another node does not.
func (c *Cluster) PlanRecovery(ctx context.Context, lost []uint64) (PartialRecovery, error) {
	return asPartialRecovery.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_plan_recovery(n, (*u64)(unsafe.SliceData(lost)), cLen(lost), r)
	})
}

// RecoverPartitions PERMANENTLY BANS THE LOST NODES, and recovers the partitions that have no majority without them,
// WHICH CAN LOSE ACKNOWLEDGED WRITES. The other partitions keep serving. Repeat the call if it is interrupted. If the
// catalog has lost its majority, use [Recover] instead.
func (c *Cluster) RecoverPartitions(ctx context.Context, lost []uint64) (PartialRecovery, error) {
	return asPartialRecovery.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_recover_partitions(n, (*u64)(unsafe.SliceData(lost)), cLen(lost), r)
	})
}

func goRecoveredRange(r *C.raftyard_recovered_range) RecoveredRange {
	return RecoveredRange{
		Range:                goRange(&r._range, &arena{}),
		Nodes:                goIDs(r.nodes, r.node_count),
		CommandsSkipped:      uint64(r.commands_skipped),
		Lost:                 bool(r.is_lost),
		Differs:              bool(r.differs),
		NewerQuarantinedCopy: bool(r.has_newer_quarantined_copy),
	}
}
