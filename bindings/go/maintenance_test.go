package raftyard_test

import (
	"slices"
	"testing"
	"time"

	"raftyard"
)

// A slice in this struct would break programs that compare it.
var _ map[raftyard.NodeStatus]bool

func TestTheStatusShowsTheEffectsOfMaintenanceCalls(t *testing.T) {
	t.Parallel()
	config := configs(t, 1)[0]
	config.InitialSplits = [][]byte{[]byte("m"), []byte("t")}
	cluster := startAlone(t, config)

	check(cluster.KeepBoundaries(ctx, [][]byte{nil, []byte("t")}, true))
	failsWith(t, cluster.KeepBoundaries(ctx, [][]byte{[]byte("m"), []byte("n")}, true), raftyard.ErrConflict, `"n"`)
	check(cluster.PauseBalancing(ctx, true))
	check(cluster.SetReplicas(ctx, 2))
	check(cluster.SetOption(ctx, "down_after", "7m"))
	check(cluster.SetMaintenance(ctx, 1, true))

	status := must(cluster.Status(ctx))
	equal(t, []bool{status.Partitions[1].Kept, status.Partitions[2].Kept}, []bool{false, true})
	equal(t, status.Partitions[0].Wanted, []uint64{1})
	equal(t, status.BalancingPaused && status.Nodes[0].InMaintenance, true)
	equal(t, status.Replicas, 2)
	equal(t, status.Settings.DownAfter, 7*time.Minute)

	awaitCluster(t, cluster, func(s raftyard.ClusterStatus) bool {
		node := s.Nodes[0]
		hasSpace := node.CapacityBytes == 4<<40 && node.FreeBytes == 3<<40
		hasVersions := node.Release != "" && node.ApplicationVersion == 4
		return hasSpace && hasVersions && node.DifferingSettings == "down_after" && node.Condition.String() == "healthy"
	})
}

func TestADrainWaitsForANodeThatNeverStarts(t *testing.T) {
	t.Parallel()
	config := configs(t, 3)[0]
	peers := config.Peers
	config.Peers = peers[:1]
	config.Options["replicas"] = "1"
	cluster := startAlone(t, config)

	check(cluster.AddNode(ctx, peers[1]))
	check(cluster.SetNodeAddress(ctx, 2, peers[2].Address))
	equal(t, must(cluster.Status(ctx)).Nodes[1].Address, peers[2].Address)

	check(cluster.MayStop(ctx, 2))
	failsWith(t, cluster.MayStop(ctx, 1), raftyard.ErrConflict, "majority")
	failsWith(t, cluster.MayStop(ctx, 3), raftyard.ErrUnknownNode, "")

	check(cluster.SetNodeState(ctx, 1, raftyard.NodeDrained))
	isStuck := func(o raftyard.Operation) bool {
		return o.Reason == raftyard.ReasonDrain && o.State == raftyard.OperationNoTarget
	}
	awaitCluster(t, cluster, func(s raftyard.ClusterStatus) bool {
		isListed := slices.ContainsFunc(s.Operations, isStuck) && s.Partitions[0].Operation != nil
		return isListed && s.OperationCounts[raftyard.OperationNoTarget] > 0
	})
}

func TestANodeIsReplacedAtItsAddress(t *testing.T) {
	t.Parallel()
	config := configs(t, 2)[0]
	lost := config.Peers[1]
	config.Peers = config.Peers[:1]
	config.Options["replicas"] = "1"
	cluster := startAlone(t, config)

	check(cluster.AddNode(ctx, lost))
	check(cluster.ReplaceNode(ctx, 2, 3))

	nodes := must(cluster.Status(ctx)).Nodes
	equal(t, nodes[len(nodes)-1].Peer, raftyard.Peer{ID: 3, Address: lost.Address})
}

func TestARiskyCommandNeedsConfirmation(t *testing.T) {
	t.Parallel()
	cluster := startAlone(t, configs(t, 1)[0])

	failsWith(t, errorOf(cluster.Command(ctx, "replicas 1")), raftyard.ErrConflict, "--yes")
	failsWith(t, errorOf(cluster.Command(ctx, "set session_timeout 1s")), raftyard.ErrConflict, "--yes")
	must(cluster.Command(ctx, "set session_timeout 1s --yes"))
}
