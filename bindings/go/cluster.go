package raftyard

// #include "bridge.h"
import "C"

import "context"

// A Cluster is a running node of a cluster that places, routes, splits and merges its partitions automatically. Any node
// accepts any request.
type Cluster struct {
	host
}

// A Route is the location of a key, as far as one node knows.
type Route struct {
	Partition
	// Leader is the leader's node, or 0.
	Leader uint64
}

var (
	asText       = resultsAs(func(r *C.raftyard_result) string { return string(borrow(r.data)) })
	asRoute      = resultsAs(func(r *C.raftyard_result) Route { return Route{goPartition(*r.partitions), uint64(r.node)} })
	asPartition  = resultsAs(func(r *C.raftyard_result) Partition { return goPartition(*r.partitions) })
	asPartitions = resultsAs(func(r *C.raftyard_result) []Partition { return goList(r.partitions, r.count, goPartition) })
)

// OpenCluster starts a node of a cluster. Set Listen, and either Peers or Join. Close the database after the node.
func OpenCluster(config Config, store PartitionStore) (*Cluster, error) {
	if store == nil {
		return nil, invalid("the store is nil; pass a PartitionStore")
	}

	flags := config.flags()
	if snapshotter, ok := store.(CheapSnapshotter); ok && snapshotter.HasCheapSnapshots() {
		flags |= C.RAFTYARD_CHEAP_SNAPSHOTS
	}

	open := func(o *C.raftyard_options, state C.uintptr_t, n **C.raftyard_node) C.raftyard_code {
		return C.bridge_open_cluster(o, flags, config.IsShortQuery != nil, state, n)
	}
	cluster := new(Cluster)
	if err := cluster.open(&config, "initial_nodes", partitionStoreCallee{store, config.IsShortQuery}, open); err != nil {
		return nil, err
	}
	return cluster, nil
}

// WaitForID blocks until the node runs under its id, and returns that id. Call it after [OpenCluster] with the ID 0. A
// node that has run before finds its id in its directories. An empty node needs Join, and waits until the command
// "add HOST:PORT" runs on a member, or until Create lists it. This call then restarts it.
//
// Until this call returns, use only ServeHTTP, Create and Close, which ends the wait with [ErrStopped].
func (c *Cluster) WaitForID() (uint64, error) {
	var id C.uint64_t
	err := c.useBlocking(func(n *C.raftyard_node) C.raftyard_code { return C.raftyard_node_wait_for_id(n, &id) })
	return uint64(id), err
}

// Create creates a cluster of running nodes that were started with Join and with empty stores, and returns its identity.
// Call it once, on any of the nodes. A repeated call fails with [ErrExists].
func (c *Cluster) Create(ctx context.Context, nodes []Peer) (uint64, error) {
	list, err := formatPeers(nodes)
	if err != nil {
		return 0, err
	}
	return asNumber.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_create(n, cString(list), r)
	}, list)
}

// Propose applies a command at most once, in the partition that has key, and returns the response. It retries for up to
// "request_timeout" while that is safe, and until ctx ends.
func (c *Cluster) Propose(ctx context.Context, key, command []byte) ([]byte, error) {
	return asData.wait(ctx, func(to receiver, l *limits) error { return c.propose(to, l, key, command) })
}

// ProposeAsync is like Propose, but returns at once. Commands that are in flight together may be applied in any order,
// because each is retried separately. The error and done follow the rules of [Group.ProposeAsync].
//
// Limit the number of commands in flight. While a partition is unavailable, each stays in memory for up to
// "request_timeout".
func (c *Cluster) ProposeAsync(key, command []byte, done func(response []byte, err error)) error {
	return c.propose(dataCompletion(done), nil, key, command)
}

// ProposeAsyncContext is like ProposeAsync, but the request ends with ctx. If ctx has already ended, it returns an error
// and does not call done.
func (c *Cluster) ProposeAsyncContext(ctx context.Context, key, command []byte, done func([]byte, error)) error {
	start := func(to receiver, l *limits) error { return c.propose(to, l, key, command) }
	return startAsync(ctx, dataCompletion(done), start)
}

func (c *Cluster) propose(to receiver, l *limits, key, command []byte) error {
	return c.shards.ofKey(key).outbox.add(to, l, C.bridge_proposal{is_routed: true}, key, command)
}

// ProposeExactlyOnce is like Propose, but also retries after a leader has failed, without applying the command twice.
func (c *Cluster) ProposeExactlyOnce(ctx context.Context, key, command []byte) ([]byte, error) {
	return asData.awaitOn(ctx, c.shards.ofKey(key), func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_propose_exactly_once(n, cBytes(key), cBytes(command), r)
	})
}

// ProposeWithID applies a command once, however often it is proposed with the same id and key through any node within
// "session_timeout". A repetition returns the first response. Use it if your own clients retry.
// If "session_bytes_max" has evicted that response, the outcome is unknown, and the command is not applied again.
func (c *Cluster) ProposeWithID(ctx context.Context, id, key, command []byte) ([]byte, error) {
	return asData.awaitOn(ctx, c.shards.ofKey(key), func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_propose_with_id(n, cBytes(id), cBytes(key), cBytes(command), r)
	})
}

// Read performs a linearizable read in the partition that has key.
func (c *Cluster) Read(ctx context.Context, key, query []byte) ([]byte, error) {
	return asData.awaitOn(ctx, c.shards.ofKey(key), func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_read(n, cBytes(key), cBytes(query), r)
	})
}

// Route returns the partition that has key, without asking another node.
func (c *Cluster) Route(ctx context.Context, key []byte) (Route, error) {
	return asRoute.awaitOn(ctx, c.shards.ofKey(key), func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_route(n, cBytes(key), r)
	})
}

// LocalPartitions returns the partitions whose data is on this node, in the order of their keys.
func (c *Cluster) LocalPartitions(ctx context.Context) ([]Partition, error) {
	return asPartitions.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_local_partitions(n, r)
	})
}

// ApplicationVersion returns the highest "application_version" that every node supports, or 0 until this node knows it.
func (c *Cluster) ApplicationVersion(ctx context.Context) (uint64, error) {
	return asNumber.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_application_version(n, r)
	})
}

// Status asks every node about the partitions that it leads, and describes the cluster.
func (c *Cluster) Status(ctx context.Context) (ClusterStatus, error) {
	return asClusterStatus.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_status(n, r)
	})
}

// LastKnownStatus is like Status, for displays and health checks. After four seconds without the catalog, it returns
// this node's last known state, with the nodes and the leaders that it can reach now.
func (c *Cluster) LastKnownStatus(ctx context.Context) (ClusterStatus, error) {
	return asClusterStatus.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_last_known_status(n, r)
	})
}

// Split makes a new partition start at key. It fails with [ErrExists] if a partition already starts there.
func (c *Cluster) Split(ctx context.Context, key []byte) (left, right Partition, err error) {
	parts, err := asPartitions.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_split(n, cBytes(key), r)
	})
	if err != nil {
		return left, right, err
	}
	return parts[0], parts[1], nil
}

// Merge merges the partition that has key with its right neighbour. After [ErrInProgress], the merge continues in the
// background.
func (c *Cluster) Merge(ctx context.Context, key []byte) (Partition, error) {
	return asPartition.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_merge(n, cBytes(key), r)
	})
}

// Verify compares the checksums of the replicas of the partition that has key.
func (c *Cluster) Verify(ctx context.Context, key []byte) (Comparison, error) {
	return asComparison.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_verify(n, cBytes(key), r)
	})
}

// ReplaceReplica discards one node's replica of the partition that has key. The cluster then copies the partition again.
func (c *Cluster) ReplaceReplica(ctx context.Context, key []byte, node uint64) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_replace_replica(n, cBytes(key), u64(node), r)
	})
}

// TrustReplica declares that one node's quarantined replica has the correct data of the partition that has key. THE
// OTHER COPIES ARE THEN REPLACED WITH ITS DATA. The call is rejected unless the partition's status has NoSoundCopy.
func (c *Cluster) TrustReplica(ctx context.Context, key []byte, node uint64) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_trust_replica(n, cBytes(key), u64(node), r)
	})
}

// AddNode adds a node, which then receives its share of the partitions. Start that node with Join and an empty store,
// before or after this call.
func (c *Cluster) AddNode(ctx context.Context, node Peer) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_add_node(n, u64(node.ID), cString(node.Address), cString(node.Zone), r)
	}, node.Address, node.Zone)
}

// SetNodeState drains, removes or reactivates a node. The replicas move in the background.
func (c *Cluster) SetNodeState(ctx context.Context, node uint64, state NodeState) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_set_node_state(n, u64(node), C.uint32_t(state), r)
	})
}

// SetOption changes a shared setting on all nodes, such as "split_bytes". docs/configuration.md marks those settings.
func (c *Cluster) SetOption(ctx context.Context, name, value string) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_set_option(n, cString(name), cOptionValue(value), r)
	}, name, value)
}

// Command runs an operator's command, such as "status" or "may-stop 2", and returns the text for the operator. "help"
// lists all commands. If the command fails or the status shows a problem, the error has that text. A command that asks
// for confirmation fails with [ErrConflict] until you add "--yes".
func (c *Cluster) Command(ctx context.Context, command string) (string, error) {
	return asText.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_command(n, cString(command), r)
	}, command)
}
