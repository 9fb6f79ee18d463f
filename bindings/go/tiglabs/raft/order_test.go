//go:build cgo && linux

package raft

import (
	"bytes"
	"slices"
	"sync/atomic"
	"testing"

	"raftyard"
	"raftyard/tiglabs/raft/proto"
)

func TestNewLeaderIsAnnouncedAfterTheCommandsOfEarlierTerms(t *testing.T) {
	c := newCluster(t, 3, 3, func(config *Config) { config.Options["engine_stall_timeout"] = "1h" })
	gate, open := c.gate()
	var isBlocked atomic.Bool
	c.prepare = func(_ *testNode, j *journal) {
		j.onApply = func(string, uint64) error { isBlocked.Store(true); <-gate; return nil }
	}
	c.createAll().until(func() bool {
		for _, n := range c.nodes {
			if n.Status(testID).PendQueue == 0 {
				n.Submit(testID, []byte("a"))
			}
		}
		return isBlocked.Load()
	})
	var term uint64
	for _, n := range c.nodes {
		term = max(term, n.Status(testID).Term)
	}
	c.until(func() bool {
		return slices.ContainsFunc(c.nodes, func(n *testNode) bool {
			status := n.Status(testID)
			return status.Leader == n.node && status.Term >= term && n.RemoveRaft(testID) == nil
		})
	})
	c.until(func() bool {
		return slices.ContainsFunc(c.nodes, func(n *testNode) bool {
			r := n.host.(*host).replica(testID)
			if r == nil {
				return false
			}
			current, status := r.leadership.current.Load(), n.Status(testID)
			isElected := current.leader == n.node && current.term > term && status.Commit == status.Index
			c.equal(isElected && n.IsLeader(testID), false)
			return isElected
		})
	})
	open()
	c.leader().awaits("a")
}

// A sender that is replaying its log has a state machine that is ahead of the snapshot's position.
func TestEntriesBeyondTheSnapshotAreAppliedOnce(t *testing.T) {
	c := newCluster(t, 1, 0)
	c.peers = []proto.Peer{{ID: 2}}
	n, command := c.nodes[0], encodeCommand([]byte("b"))
	n.create(journalState{})
	var stream []byte
	for _, f := range []frame{
		{frameStart, 1, []byte("[]")}, {frameEntry, 2, encodeCommand([]byte("a"))}, {frameEntry, 3, command}, {kind: frameEnd},
		{frameBlock, 0, []byte("1")}, {kind: frameEnd},
	} {
		stream = f.appendTo(stream)
	}
	m, at := &n.host.(*host).replica(testID).machine, &raftyard.Install{Position: raftyard.Position{Index: 2}}
	c.must(installSnapshot(m, newFrameReader(bytes.NewReader(stream)), stream, at))
	c.must(m.deliver(3, command))
	n.awaits("a", "b")
}
