//go:build cgo && linux

package raft

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"raftyard/tiglabs/raft/proto"
	"raftyard/tiglabs/raft/storage"
)

func TestIsLeaderWaitsForHandleLeaderChange(t *testing.T) {
	c := newCluster(t, 1, 1, calm)
	gate, open := c.gate()
	var announced atomic.Uint64
	c.prepare = func(_ *testNode, j *journal) { j.onLeader = func(id uint64) { announced.Store(id); <-gate } }
	n := c.createAll().nodes[0]
	c.until(func() bool { return announced.Load() == 1 })
	c.equal(n.IsLeader(testID), false)
	open()
	c.leader()
	c.until(func() bool { return n.AppliedIndex(testID) == 1 })
}

func TestLeadershipIsLostWhileApplyBlocks(t *testing.T) {
	c := newCluster(t, 2, 2)
	gate, _ := c.gate()
	var blocked atomic.Bool
	c.prepare = func(n *testNode, j *journal) {
		if n.node == 1 {
			j.onApply = func(string, uint64) error { blocked.Store(true); <-gate; return nil }
		}
	}
	n := c.createAll().nodes[0]
	n.takesOver()
	c.until(func() bool {
		for _, n := range c.nodes {
			n.Submit(testID, []byte("a"))
		}
		return blocked.Load()
	})
	c.nodes[1].Stop()
	c.until(func() bool { return !n.IsLeader(testID) })
}

// The follower's server keeps running and replying to calls, but no heartbeat is acknowledged.
func TestLeaseExpiresBeforeTheLeaderStepsDown(t *testing.T) {
	c := newCluster(t, 2, 1, withLease("400ms", "1h")).createAll()
	n := c.nodes[0]
	c.grow()

	lease := &n.replica().leadership.lease
	firstEnd := time.Now().Add(400 * time.Millisecond)
	c.until(func() bool {
		held := lease.held.Load()
		return n.IsLeader(testID) && held != nil && held.End.After(firstEnd)
	})

	c.must(c.nodes[1].RemoveRaft(testID))
	c.until(func() bool { return !n.IsLeader(testID) })
	c.equal(n.Status(testID).State, "StateLeader")
}

// The target is stopped, so the transfer stays in progress.
func TestLeaseEndsWhenATransferStarts(t *testing.T) {
	c := newCluster(t, 2, 1, withLease("30m", "1h")).createAll()
	n := c.nodes[0]
	c.grow()
	c.until(func() bool { return n.IsLeader(testID) })

	c.must(c.nodes[1].RemoveRaft(testID))
	r := n.replica()
	go r.handOver(r.ctx, 2)

	c.until(func() bool { return !n.IsLeader(testID) })
	c.equal(n.Status(testID).State, "StateLeader")
}

func TestEachSuccessorGetsALease(t *testing.T) {
	c := newCluster(t, 3, 3, func(config *Config) { config.LeaseCheck = true }).createAll()
	for _, n := range c.nodes {
		n.takesOver()
	}
}

func withLease(timeoutMin, timeoutMax string) func(*Config) {
	return func(config *Config) {
		config.LeaseCheck = true
		config.Options["election_timeout_min"] = timeoutMin
		config.Options["election_timeout_max"] = timeoutMax
	}
}

func TestTryToLeaderMovesTheLeadership(t *testing.T) {
	c := newCluster(t, 3, 3).createAll()
	for _, n := range c.nodes {
		n.takesOver()
		c.submit(fmt.Sprint(n.node))
	}
	c.nodes[0].awaits("1", "2", "3")
}

func TestHighestPriorityLeadsFirst(t *testing.T) {
	c := newCluster(t, 3, 3, calm)
	// Only the first attempt to win an election can succeed in time, so the nodes must already be connected.
	c.createAll()
	for _, n := range c.nodes {
		c.until(func() bool { _, err := call(n.host.(*host), n.node%3+1, callPing, 0, 0); return err == nil })
	}
	for i := range c.nodes {
		id, peers := uint64(10+3*i), slices.Clone(c.peers)
		peers[i].Priority = 1000
		for step := 1; step <= 3; step++ {
			n, log := c.nodes[(i+step)%3], storage.DefaultMemoryStorage()
			c.must(n.CreateRaft(&RaftConfig{ID: id, Peers: peers, Storage: log, StateMachine: &journal{}}))
		}
		c.until(func() bool { return c.nodes[i].IsLeader(id) })
	}
}

func TestStatusAndMonitorReportSilentMembers(t *testing.T) {
	c := newCluster(t, 3, 3).createAll()
	index := c.submit("a")
	c.until(func() bool {
		status, current := c.leader().Status(testID), 0
		for _, replica := range status.Replicas {
			if replica.Active && replica.Commit >= index {
				current++
			}
		}
		return current == 3 && status.State == "StateLeader" && json.Valid([]byte(status.String()))
	})
	c.nodes[2].RemoveRaft(testID)
	c.nodes[2].awaitsReport("stopped")
	c.until(func() bool {
		n := c.leader()
		return slices.Equal(n.GetUnreachable(testID), []uint64{3}) && len(n.GetDownReplicas(testID)) == 1 &&
			slices.Contains(n.journal.state().reports, "zombie 3")
	})
	n := c.nodes[0]
	n.journal.update(func() { n.journal.reports = nil })
	c.nodes[1].Stop()
	n.awaitsReport("election")
}

func TestResolverIsAskedAgainAfterANodeMoves(t *testing.T) {
	c := newCluster(t, 2, 2).createAll()
	for _, n := range c.nodes {
		c.submit(fmt.Sprint(n.node))
		n.move()
		n.start()
		n.create(journalState{})
	}
	c.submit("3")
	c.nodes[1].awaits("1", "2", "3")
}

func TestPreVoteKeepsTheTermOfAnIsolatedReplica(t *testing.T) {
	c := newCluster(t, 2, 2).createAll()
	n := c.nodes[0]
	c.submit("a")
	c.nodes[1].Stop()
	n.start()
	n.create(journalState{})
	term := n.Status(testID).Term
	c.until(func() bool { return n.Status(testID).State == "StateCandidate" })
	c.equal(n.Status(testID).Term, term)
}

func TestRestartedMemoryStorageKeepsTheLeadershipThatItHasWon(t *testing.T) {
	c := newCluster(t, 3, 3, smallSegments, calm)
	c.peers = []proto.Peer{{ID: 1, Priority: 1}, {ID: 2, Priority: 3}, {ID: 3, Priority: 2}}
	create := func(n *testNode) {
		config := n.raftConfig(journalState{})
		config.Storage = storage.DefaultMemoryStorage()
		c.must(n.CreateRaft(config))
	}
	for _, n := range c.nodes {
		create(n)
	}
	c.replicate("a")

	for _, n := range c.nodes {
		n.Stop()
	}
	for _, n := range c.nodes {
		n.start()
		create(n)
	}

	c.must(errorOf(c.nodes[1].TryToLeader(testID)))
	c.equal(c.leader().node, uint64(2))
}
