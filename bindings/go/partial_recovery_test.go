package raftyard_test

import (
	"slices"
	"testing"

	"raftyard"
)

func TestARangeWithoutASurvivingCopyIsRecoveredEmpty(t *testing.T) {
	t.Parallel()
	var nodes []*raftyard.Cluster
	for _, config := range configs(t, 3) {
		config.InitialSplits = [][]byte{[]byte("g"), []byte("p")}
		config.Options["replicas"] = "1"
		nodes = append(nodes, startCluster(t, config, newMapStore()))
	}
	eventually(t, func() error { return nodes[0].PauseBalancing(ctx, true) })
	awaitCluster(t, nodes[0], func(s raftyard.ClusterStatus) bool { return s.Settled && s.Format >= 3 })

	status := must(nodes[0].Status(ctx))
	survivor := status.Catalog.Voters[0]
	isElsewhere := func(p raftyard.PartitionStatus) bool { return p.Wanted[0] != survivor }
	partition := status.Partitions[slices.IndexFunc(status.Partitions, isElsewhere)]
	cluster := nodes[survivor-1]
	check(nodes[partition.Wanted[0]-1].Close())

	// Both calls are rejected while a survivor is slow to respond.
	plan := retry(t, func() (raftyard.PartialRecovery, error) { return cluster.PlanRecovery(ctx, partition.Wanted) })
	equal(t, plan.Ranges[0].Range, partition.Range)
	equal(t, plan.Ranges[0].Lost, true)
	equal(t, len(must(cluster.Status(ctx)).Nodes), 3)

	eventually(t, func() error { return errorOf(cluster.RecoverPartitions(ctx, partition.Wanted)) })
	equal(t, string(must(cluster.ProposeExactlyOnce(ctx, partition.Range.Start, []byte("a")))), "a")
}
