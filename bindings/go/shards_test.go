package raftyard_test

import (
	"net/netip"
	"testing"

	"raftyard"
	"raftyard/internal/loopback"
)

// consecutivePorts returns the first of several free addresses whose ports follow each other.
func consecutivePorts(count int) string {
	port := func(address string) int { return int(netip.MustParseAddrPort(address).Port()) }

	for {
		addresses := must(loopback.Addresses(count))
		if port(addresses[count-1]) == port(addresses[0])+count-1 {
			return addresses[0]
		}
	}
}

func startThreeCores(t *testing.T, concurrentCompletions bool) *raftyard.Node {
	config := configs(t, 1)[0]
	config.Listen = consecutivePorts(3)
	config.Peers = nil
	config.Options["cores"] = "3"
	config.ConcurrentCompletions = concurrentCompletions

	node, _ := startEngines(t, config, behaviour{})
	return node
}

func TestASteadyRequestTakesOnlyTheLocksOfItsShard(t *testing.T) {
	t.Parallel()
	group := lead(t, startThreeCores(t, true), 2)
	equal(t, raftyard.LockOtherShards(group, t.Cleanup), 2)

	done := make(chan error, 1)
	check(group.ProposeAsync(nil, func(_ raftyard.Result, err error) { done <- err }))
	equal(t, <-done, nil)

	written := must(group.Propose(ctx, nil)).Index
	equal(t, must(group.Read(ctx, raftyard.ReadIndex, nil)).Index, written)
}

func TestANodeWithSeveralCoresHasOneShardByDefault(t *testing.T) {
	t.Parallel()
	equal(t, raftyard.LockOtherShards(startThreeCores(t, false).Group(1), t.Cleanup), 0)
}

func TestAProposalCompletesAfterTheEarlierCallbacksOfItsGroup(t *testing.T) {
	t.Parallel()
	node := startThreeCores(t, true)
	groups := []raftyard.Group{lead(t, node, 1), lead(t, node, 2), lead(t, node, 3)}

	for round := range 30 {
		group := groups[round%len(groups)]

		var first uint64
		check(group.ProposeAsync(nil, func(result raftyard.Result, _ error) { first = result.Index }))
		second := must(group.Propose(ctx, nil)).Index
		equal(t, second, first+1)
	}
}
