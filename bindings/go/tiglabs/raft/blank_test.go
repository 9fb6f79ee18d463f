//go:build cgo && linux

package raft

import (
	"testing"
	"time"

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
