package raftyard

// #include "bridge.h"
import "C"

import (
	"context"
	"runtime"
	"unsafe"
)

// SetMaintenance starts or ends a node's maintenance, for a restart or an upgrade. The node hands over its leaders, and
// keeps its data even if it is down for up to 12 times "down_after".
func (c *Cluster) SetMaintenance(ctx context.Context, node uint64, inMaintenance bool) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_set_maintenance(n, u64(node), C.bool(inMaintenance), r)
	})
}

// MayStop returns nil if a node may be stopped now. It fails with [ErrConflict] if a partition or the catalog might
// have no caught-up majority without the node. Nodes in maintenance count as stopped. The node may still have leaders,
// so stop it with CloseGracefully.
func (c *Cluster) MayStop(ctx context.Context, node uint64) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_may_stop(n, u64(node), r)
	})
}

// ReplaceNode adds the node newID with the address and the zone of the stopped node oldID, and starts to remove the old
// node. Start the new node with Join and an empty store, before or after this call.
func (c *Cluster) ReplaceNode(ctx context.Context, oldID, newID uint64) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_replace_node(n, u64(oldID), u64(newID), r)
	})
}

// SetNodeAddress changes the HOST:PORT at which the other nodes connect to a node, before or after it restarts there.
func (c *Cluster) SetNodeAddress(ctx context.Context, node uint64, address string) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_set_node_address(n, u64(node), cString(address), r)
	}, address)
}

// SetReplicas sets the number of replicas of each partition, from 1 to 16. A LOWER NUMBER DELETES COPIES.
func (c *Cluster) SetReplicas(ctx context.Context, replicas int) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_set_replicas(n, C.size_t(max(replicas, 0)), r)
	})
}

// PauseBalancing pauses or resumes automatic merges, and the moves that only improve the balance. The cluster still
// repairs, drains and splits.
func (c *Cluster) PauseBalancing(ctx context.Context, paused bool) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_pause_balancing(n, C.bool(paused), r)
	})
}

// KeepBoundaries sets whether automatic merges keep the boundaries at these keys. It fails with [ErrConflict], and
// changes nothing, unless a partition starts at each key.
func (c *Cluster) KeepBoundaries(ctx context.Context, keys [][]byte, keep bool) error {
	var pinner runtime.Pinner
	defer pinner.Unpin()

	pinned := make([]C.raftyard_bytes, len(keys))
	for i, key := range keys {
		if len(key) > 0 {
			pinned[i] = cBytes(key)
			pinner.Pin(pinned[i].data)
		}
	}

	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_keep_boundaries(n, unsafe.SliceData(pinned), cLen(pinned), C.bool(keep), r)
	})
}
