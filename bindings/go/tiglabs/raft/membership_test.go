//go:build cgo && linux

package raft

import (
	"os"
	"testing"

	"raftyard"
	"raftyard/tiglabs/raft/proto"
)

func TestMemberIsAddedBeforeItsRaftAndAddressExist(t *testing.T) {
	c := newCluster(t, 2, 1)
	address, _ := c.addresses.LoadAndDelete(uint64(2))
	c.prepare = func(_ *testNode, j *journal) {
		j.onChange = func(*proto.ConfChange) { c.addresses.Store(uint64(2), address) }
	}
	c.createAll().change(proto.ConfAddNode, proto.Peer{ID: 2})
	c.submit("a")
	c.peers = append(c.peers, proto.Peer{ID: 2})
	c.nodes[1].create(journalState{})
	c.change(proto.ConfRemoveNode, proto.Peer{ID: 1})
	c.submit("b")
	c.nodes[1].awaits("a", "b")
	c.equal(c.nodes[1].GetPeers(testID), []uint64{2})
}

func TestNewcomerWaitsAndCanBeAddedTwice(t *testing.T) {
	c := newCluster(t, 2, 1)
	n := c.nodes[1]
	n.create(journalState{})
	c.createAll().submit("a")
	c.equal(n.hasLog(), false)
	c.change(proto.ConfAddNode, proto.Peer{ID: 2})
	n.awaits("a")
	c.change(proto.ConfRemoveNode, proto.Peer{ID: 2})
	c.submit("b")
	c.change(proto.ConfAddNode, proto.Peer{ID: 2})
	c.submit("c")
	n.awaits("a", "b", "c")
}

func TestFounderWaitsForAMajority(t *testing.T) {
	c := newCluster(t, 2, 2)
	c.nodes[1].Stop()
	c.nodes[0].create(journalState{})
	c.nodes[0].awaitsReport("election")
	c.equal(c.nodes[0].hasLog(), false)
	c.nodes[1].start()
	c.nodes[1].create(journalState{})
	c.submit("a")
}

func TestEveryChangeReachesTheStateMachine(t *testing.T) {
	c := newCluster(t, 2, 1, calm).createAll()
	n, peer := c.nodes[0], proto.Peer{Type: proto.PeerArbiter, Priority: 2, ID: 2, PeerID: 20}
	var want []proto.ConfChange
	step := func(kind proto.ConfChangeType, peer proto.Peer, members ...uint64) {
		t.Helper()
		c.change(kind, peer)
		want = append(want, proto.ConfChange{Type: kind, Peer: peer, Context: []byte("context")})
		c.equal([]any{n.journal.state().changes, n.GetPeers(testID)}, []any{want, members})
	}
	step(proto.ConfAddNode, peer, 1, 2)
	step(proto.ConfAddNode, peer, 1, 2)
	step(proto.ConfUpdateNode, peer, 1, 2)
	step(proto.ConfRemoveNode, proto.Peer{ID: 2, PeerID: 19}, 1, 2)
	step(proto.ConfRemoveNode, peer, 1)
	step(proto.ConfRemoveNode, peer, 1)
	n.awaitsReport("removed 2")
}

func TestRemovedMemberDeletesItselfInApplyMemberChange(t *testing.T) {
	// A member that is removed during an election may never receive the entry.
	c := newCluster(t, 3, 1, calm)
	c.prepare = func(n *testNode, j *journal) {
		j.onChange = func(change *proto.ConfChange) {
			if change.Type == proto.ConfRemoveNode && change.Peer.ID == n.node {
				n.RemoveRaft(testID)
				os.RemoveAll(n.dir)
			}
		}
	}
	c.createAll().grow()
	c.submit("a")
	for _, n := range []*testNode{c.nodes[2], c.nodes[0]} {
		n.awaits("a")
		c.change(proto.ConfRemoveNode, proto.Peer{ID: n.node})
		c.until(func() bool { return !n.hasLog() })
	}
}

func TestLeaderCompletesAnInterruptedRemoval(t *testing.T) {
	c := newCluster(t, 2, 1, calm).createAll()
	c.grow()
	r := c.nodes[0].host.(*host).replica(testID)
	c.must(retry(r.ctx, func() error {
		status, _ := r.status()
		return r.membership.change(status, nil, raftyard.Change{Kind: raftyard.ChangeDemote, Node: 2})
	}))
	c.equal(len(r.describe().Replicas), 1)
	c.until(func() bool { status, err := r.status(); return err == nil && len(status.Membership.Members) == 1 })
}

func TestRemoveRaftForceOnALeaderThatHasLostItsMajority(t *testing.T) {
	c := newCluster(t, 2, 1, calm).createAll()
	c.grow()
	c.nodes[1].Stop()
	c.nodes[0].RemoveRaftForce(testID, &proto.ConfChange{Type: proto.ConfRemoveNode, Peer: c.peers[1]})
	c.submit("a")
	c.equal(c.nodes[0].GetPeers(testID), []uint64{1})
}

func TestMemberWithAnErasedDirectoryIsReplicatedAgain(t *testing.T) {
	c := newCluster(t, 3, 3).createAll()
	c.submit("a")
	for _, n := range c.nodes {
		n.awaits("a")
	}
	n := c.nodes[2]
	n.erase()
	n.create(journalState{})
	n.awaits("a")
	n.takesOver()
	c.equal(len(n.journal.state().changes), 0)
}

func TestRemoveRaftForceRecoversTheLastReplica(t *testing.T) {
	c := newCluster(t, 3, 3).createAll()
	n := c.nodes[0]
	c.submit("a")
	n.awaits("a")
	c.nodes[1].Stop()
	c.nodes[2].Stop()
	c.until(func() bool { return n.Status(testID).Leader == NoLeader })
	n.RemoveRaftForce(testID, &proto.ConfChange{Type: proto.ConfRemoveNode, Peer: c.peers[1]})
	c.equal(n.GetPeers(testID), []uint64{1, 3})
	n.start()
	n.create(journalState{})
	n.force(3)
	c.submit("b")
	n.awaits("a", "b")
	c.equal([]any{n.GetPeers(testID), len(n.journal.state().changes)}, []any{[]uint64{1}, 0})
}

func TestRepeatedAdditionKeepsThePeerID(t *testing.T) {
	c := newCluster(t, 1, 1, calm).createAll()
	n := c.nodes[0]
	c.change(proto.ConfAddNode, proto.Peer{ID: 2, PeerID: 10})
	n.RemoveRaftForce(testID, &proto.ConfChange{Peer: proto.Peer{ID: 2}})
	for _, id := range []uint64{20, 30} {
		c.change(proto.ConfAddNode, proto.Peer{ID: 2, PeerID: id})
		c.change(proto.ConfAddNode, proto.Peer{ID: 2, PeerID: id + 1})
		c.change(proto.ConfRemoveNode, proto.Peer{ID: 2, PeerID: id})
		c.equal(n.GetPeers(testID), []uint64{1})
	}
}

func TestBlockedMemberChangeDoesNotKeepADeletedRaftAlive(t *testing.T) {
	c := newCluster(t, 1, 1)
	n := c.nodes[0]
	entered, enter := c.gate()
	testEnded, _ := c.gate()
	c.prepare = func(_ *testNode, j *journal) {
		j.onChange = func(*proto.ConfChange) {
			enter()
			<-testEnded
		}
	}

	c.createAll().submit("old")
	change := n.ChangeMember(testID, proto.ConfUpdateNode, proto.Peer{ID: 1}, nil)
	<-entered
	n.erase()

	n.create(journalState{})
	c.submit("new")
	n.awaits("new")
	c.equal(errorOf(change), ErrStopped)
}
