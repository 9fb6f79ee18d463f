package raftyard_test

import (
	"sync"
	"testing"

	"raftyard"
)

func startThreeCores(t *testing.T, concurrentCompletions bool) *raftyard.Node {
	config := configs(t, 1)[0]
	config.Listen = "127.0.0.1:0"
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

func TestCallbacksRunOneAtATimeAndProposalsKeepTheirOrderOnSeveralCores(t *testing.T) {
	t.Parallel()
	node := startThreeCores(t, false)
	groups := []raftyard.Group{lead(t, node, 1), lead(t, node, 2), lead(t, node, 3), lead(t, node, 4)}

	// The race detector reports concurrent callbacks through this variable.
	completions := 0
	const rounds = 20

	var clients sync.WaitGroup
	propose := func(group raftyard.Group) {
		defer clients.Done()
		first := make(chan uint64, 1)

		for round := 0; round < rounds; round++ {
			check(group.ProposeAsync(nil, func(result raftyard.Result, _ error) {
				completions++
				first <- result.Index
			}))

			if second := must(group.Propose(ctx, nil)).Index; second != <-first+1 {
				t.Errorf("entry %d of group %d has overtaken an earlier proposal", second, group.ID())
			}
		}
	}

	for _, group := range groups {
		clients.Add(1)
		go propose(group)
	}
	clients.Wait()
	equal(t, completions, rounds*len(groups))
}
