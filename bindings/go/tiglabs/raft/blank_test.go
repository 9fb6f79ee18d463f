//go:build cgo && linux

package raft

import (
	"testing"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/proto"
	"raftyard/tiglabs/raft/storage"
)

func (n *testNode) createInMemory(isCleared bool) {
	n.c.Helper()
	config := n.raftConfig(journalState{})
	config.Storage = storage.DefaultMemoryStorage()
	if isCleared {
		n.c.must(config.Storage.ApplySnapshot(proto.SnapshotMeta{}))
	}
	n.c.must(n.CreateRaft(config))
}

// restartInMemory stops all of the nodes before it starts the first.
func restartInMemory(isCleared bool, nodes ...*testNode) {
	for _, n := range nodes {
		n.Stop()
	}
	for _, n := range nodes {
		n.start()
		n.createInMemory(isCleared)
	}
}

// inMemory returns once all nodes have applied the command "old", and returns its index.
func (c *cluster) inMemory() uint64 {
	for _, n := range c.nodes {
		n.createInMemory(false)
	}

	index := c.submit("old")
	for _, n := range c.nodes {
		n.awaits("old")
	}
	return index
}

func (c *cluster) continuesWith(commands ...string) {
	c.Helper()
	c.submit(commands[len(commands)-1])
	for _, n := range c.nodes {
		n.awaits(commands...)
	}
}

func TestTruncatedMemoryStorageStartsEmptyAfterAFullRestart(t *testing.T) {
	for name, members := range map[string]int{"alone": 1, "with peers": 3} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, members, members, smallSegments)
			index := c.inMemory()
			for _, n := range c.nodes {
				n.truncateTo(index)
			}

			restartInMemory(false, c.nodes...)
			c.continuesWith("new")

			restartInMemory(false, c.nodes...)
			c.continuesWith("new", "kept")
		})
	}
}

func TestTruncatedMemoryStorageWaitsForThePeersThatHaveTheData(t *testing.T) {
	c := newCluster(t, 3, 3, smallSegments)
	n := c.nodes[0]
	n.truncateTo(c.inMemory())
	for _, n := range c.nodes {
		n.Stop()
	}

	restartInMemory(false, n)
	n.awaitsReport("election")

	restartInMemory(false, c.nodes[1:]...)
	c.continuesWith("old", "new")
}

// restartWithOutdatedPeers returns a blank replica whose Peers lack the other member, which is down and has the data.
func (c *cluster) restartWithOutdatedPeers() *testNode {
	c.Helper()
	n := c.nodes[0]
	n.truncateTo(c.inMemory())
	c.nodes[1].Stop()

	c.peers = c.peers[:1]
	restartInMemory(false, n)

	// The second report follows the second survey.
	c.until(func() bool { return n.IsLeader(testID) || len(n.journal.state().reports) >= 2 })
	c.equal(n.IsLeader(testID), false)
	return n
}

func TestTruncatedMemoryStorageWaitsForAMemberThatItsPeersLack(t *testing.T) {
	c := newCluster(t, 2, 2, smallSegments)
	c.restartWithOutdatedPeers()

	restartInMemory(false, c.nodes[1])
	c.continuesWith("old", "new")
}

func TestTruncatedMemoryStorageStopsWaitingForAMemberThatWasRemovedByForce(t *testing.T) {
	c := newCluster(t, 2, 2, smallSegments)
	n := c.restartWithOutdatedPeers()

	n.RemoveRaftForce(testID, &proto.ConfChange{Type: proto.ConfRemoveNode, Peer: proto.Peer{ID: 2}})
	c.submit("new")
	n.awaits("new")
}

func TestBlankReplicaWaitsForAPeerThatMayHaveForgottenItsReplica(t *testing.T) {
	c := newCluster(t, 0, 0)
	own := raftyard.Member{Node: 1, Replica: 1}

	for state, want := range map[raftState]blankFate{stateAbsent: fateWait, stateWaiting: fateStartEmpty} {
		fate, _ := decideFate(own, []uint64{1, 2}, map[uint64]raftReport{2: {State: state, IsForgetful: true}})
		c.equal(fate, want)
	}
}

func TestClearedMemoryStorageStartsEmptyOnlyIfNoPeerHasTheData(t *testing.T) {
	c := newCluster(t, 3, 3, smallSegments)
	c.inMemory()

	restartInMemory(true, c.nodes[:2]...)
	c.continuesWith("old", "kept")

	restartInMemory(true, c.nodes...)
	c.continuesWith("new")
}

func TestClearedLeaderLetsThePeerWithTheDataLead(t *testing.T) {
	c := newCluster(t, 2, 2, smallSegments, func(config *Config) { config.TickInterval = 300 * time.Millisecond })
	c.peers[0].Priority = 1
	c.inMemory()
	former := c.nodes[0]

	restartInMemory(true, former)
	c.until(func() bool { return c.nodes[1].IsLeader(testID) })
}

func TestFormerMemberJoinsARaftThatHasStartedEmptyWithoutIt(t *testing.T) {
	c := newCluster(t, 2, 2, smallSegments)
	c.inMemory()
	first := c.nodes[0]
	former := c.nodes[1]

	former.Stop()
	c.peers = c.peers[:1]
	restartInMemory(true, first)
	c.submit("new")

	restartInMemory(true, former)
	c.change(proto.ConfAddNode, proto.Peer{ID: 2})
	former.awaits("new")
}
