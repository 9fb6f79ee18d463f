//go:build cgo && linux

package raft

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"raftyard"
	"raftyard/tiglabs/raft/proto"
)

func (n *testNode) replica() *replica { return n.host.(*host).replica(testID) }

func (n *testNode) force(node uint64) {
	n.RemoveRaftForce(testID, &proto.ConfChange{Type: proto.ConfRemoveNode, Peer: proto.Peer{ID: node}})
}

func (n *testNode) awaitsVoters(nodes ...uint64) {
	n.c.Helper()
	n.c.until(func() bool { return slices.Equal(n.replica().peers.voters(), nodes) })
}

func (c *cluster) replicate(command string) {
	c.Helper()
	c.submit(command)
	for _, peer := range c.peers {
		c.until(func() bool { return slices.Contains(c.nodes[peer.ID-1].journal.state().commands, command) })
	}
}

func TestNewcomerHelpsToElectALeaderBeforeItHasCaughtUp(t *testing.T) {
	for name, peers := range map[string][]proto.Peer{"listed": {{ID: 1}, {ID: 2}, {ID: 3}}, "unlisted": {{ID: 1}, {ID: 2}}} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 3, 2).createAll()
			c.change(proto.ConfAddNode, proto.Peer{ID: 3})
			c.nodes[0].truncateTo(c.submit("a"))

			c.nodes[1].Stop()
			c.until(func() bool { return c.nodes[0].Status(testID).Leader == NoLeader })
			c.peers = peers
			c.nodes[2].create(journalState{})

			c.submit("b")
			c.nodes[2].awaits("a", "b")
		})
	}
}

func TestNewcomerVotesOnceItsPredecessorIsRemoved(t *testing.T) {
	c := newCluster(t, 3, 1, calm).createAll()
	c.grow()
	n := c.nodes[0]

	c.change(proto.ConfAddNode, proto.Peer{ID: 4})
	c.equal(n.replica().peers.voters(), []uint64{1, 2, 3})

	c.change(proto.ConfRemoveNode, proto.Peer{ID: 3})
	n.awaitsVoters(1, 2, 4)
}

func TestLeaderIsRemovedWithoutAnElectionTimeout(t *testing.T) {
	c := newCluster(t, 3, 1, calm)
	c.prepare = func(n *testNode, j *journal) {
		j.onChange = func(change *proto.ConfChange) {
			if change.Type == proto.ConfRemoveNode && change.Peer.ID == n.node {
				n.RemoveRaft(testID)
			}
		}
	}
	c.createAll().grow()

	for _, command := range []string{"a", "b"} {
		n := c.leader()
		value, err := n.ChangeMember(testID, proto.ConfRemoveNode, proto.Peer{ID: n.node}, []byte("left")).Response()
		c.equal([]any{value, err}, []any{"left", nil})
		c.submit(command)
	}
	c.equal(len(c.leader().GetPeers(testID)), 1)
}

func TestRemovalOfTheOnlyVoterWaitsForTheNewcomer(t *testing.T) {
	c := newCluster(t, 2, 1, calm).createAll()
	c.change(proto.ConfAddNode, proto.Peer{ID: 2})

	removal := c.nodes[0].ChangeMember(testID, proto.ConfRemoveNode, c.peers[0], nil)
	c.nodes[1].create(journalState{})

	c.must(errorOf(removal))
	c.equal(c.leader().node, uint64(2))
}

func TestCommandsDoNotOvertakeChanges(t *testing.T) {
	c := newCluster(t, 1, 1, calm)
	c.prepare = func(_ *testNode, j *journal) {
		j.onApply = func(command string, _ uint64) error { j.note("call ", command); return nil }
		j.onChange = func(change *proto.ConfChange) { j.note("call ", string(change.Context)) }
	}
	n := c.createAll().leader()

	var want []string
	var futures []*Future
	for i, kind := range []proto.ConfChangeType{proto.ConfAddNode, proto.ConfUpdateNode, proto.ConfRemoveNode} {
		futures = append(futures, n.ChangeMember(testID, kind, proto.Peer{ID: 2}, []byte(fmt.Sprint(2*i))))
		futures = append(futures, n.Submit(testID, []byte(fmt.Sprint(2*i+1))))
		want = append(want, fmt.Sprint("call ", 2*i), fmt.Sprint("call ", 2*i+1))
	}

	for _, future := range futures {
		c.must(errorOf(future))
	}
	c.equal(n.journal.calls(), want)
}

func TestChangeFailsWhenTheLeaderLosesItsMajority(t *testing.T) {
	c := newCluster(t, 2, 2).createAll()
	n := c.leader()
	c.nodes[2-n.node].Stop()

	_, errs := n.ChangeMember(testID, proto.ConfAddNode, proto.Peer{ID: 3}, nil).AsyncResponse()
	c.until(func() bool { return len(errs) > 0 })
}

func TestRemoveRaftForceOnAFollowerReachesTheLeader(t *testing.T) {
	c := newCluster(t, 3, 1, calm).createAll()
	c.grow()
	c.replicate("a")
	c.nodes[2].Stop()

	c.nodes[1].force(3)
	c.equal(c.nodes[1].GetPeers(testID), []uint64{1, 2})
	c.nodes[0].awaitsVoters(1, 2)

	c.change(proto.ConfAddNode, proto.Peer{ID: 3})
	c.until(func() bool {
		return len(c.nodes[1].GetPeers(testID)) == 3 && !c.nodes[1].replica().peers.hasAbandoned()
	})
}

func TestRemoveRaftForceContinuesFromTheNewestSurvivor(t *testing.T) {
	c := newCluster(t, 4, 4).createAll()
	c.replicate("a")
	lagging := c.nodes[0]
	lagging.start()
	c.submit("b")
	c.nodes[2].Stop()
	c.nodes[3].Stop()
	c.until(func() bool { return c.nodes[1].Status(testID).Leader == NoLeader })

	lagging.create(journalState{})
	lagging.force(4)

	c.submit("c")
	lagging.awaits("a", "b", "c")
	lagging.awaitsVoters(1, 2, 3)
}

func TestSurvivorEndorsesOneCandidateWithACurrentLog(t *testing.T) {
	c := newCluster(t, 2, 2).createAll()
	c.replicate("a")
	n := c.nodes[0]
	c.nodes[1].Stop()
	calm(&n.config)
	n.start()
	n.create(journalState{})

	judge := n.replica().forcing.judge
	newer := raftyard.Position{Index: 1, Term: 1000}
	c.equal(judge(callEndorse, 2, raftyard.Position{Index: 1000}), replyNo)
	c.equal(judge(callCompareLogs, 3, newer), replyYes)
	c.equal(judge(callEndorse, 2, newer), replyYes)
	c.equal(judge(callEndorse, 3, newer), replyUnknown)
}

func TestEmptyNewcomerLeadsAfterAllOthersWereRemovedByForce(t *testing.T) {
	c := newCluster(t, 2, 2)
	c.nodes[1].Stop()
	c.nodes[0].create(journalState{})

	c.nodes[0].force(2)
	c.submit("a")
}

func TestStoppedMemberIsDownBeforeAnElectionTimeout(t *testing.T) {
	c := newCluster(t, 2, 1, calm).createAll()
	c.grow()
	n := c.nodes[0]
	c.replicate("a")

	members := n.Status(testID).Replicas
	c.equal([]string{members[1].State, members[2].State}, []string{"ReplicaStateProbe", "ReplicaStateReplicate"})
	c.equal(len(n.GetDownReplicas(testID)), 0)

	c.must(c.nodes[1].RemoveRaft(testID))
	c.equal(n.GetUnreachable(testID), []uint64{2})
}

func TestOneTryToLeaderSufficesRightAfterCreateRaft(t *testing.T) {
	c := newCluster(t, 2, 1, calm).createAll()
	c.change(proto.ConfAddNode, proto.Peer{ID: 2})
	n := c.nodes[1]

	n.create(journalState{})
	c.must(errorOf(n.TryToLeader(testID)))
	c.until(func() bool { return n.IsLeader(testID) })

	first := c.nodes[0]
	c.must(first.RemoveRaft(testID))
	config := first.raftConfig(journalState{})
	config.Peers = []proto.Peer{{ID: 1}, {ID: 2}}
	config.Leader = 1
	config.Term = 1000
	c.must(first.CreateRaft(config))
	c.submit("wakes the replica")
	c.until(func() bool { return first.IsLeader(testID) })
}

func TestAtMostOneNewcomerLacksAVote(t *testing.T) {
	c := newCluster(t, 3, 1, calm).createAll()
	c.grow()

	c.change(proto.ConfAddNode, proto.Peer{ID: 4})
	c.change(proto.ConfAddNode, proto.Peer{ID: 5})
	c.equal(c.nodes[0].replica().peers.voters(), []uint64{1, 2, 3, 4, 5})
}

func TestRemoveRaftForceOnAnEmptyReplicaSparesALaterMember(t *testing.T) {
	c := newCluster(t, 2, 1, calm).createAll()
	c.change(proto.ConfAddNode, proto.Peer{ID: 3})
	n := c.nodes[1]
	n.create(journalState{})

	n.force(3)
	c.until(func() bool {
		return len(c.nodes[0].GetPeers(testID)) == 1 && n.replica().peers.listAbandoned()[3] != anyReplica
	})

	c.change(proto.ConfAddNode, proto.Peer{ID: 2})
	c.change(proto.ConfAddNode, proto.Peer{ID: 3})
	n.awaitsVoters(1, 2, 3)
	c.equal(n.GetPeers(testID), []uint64{1, 2, 3})
}

func TestFollowersElectASuccessorWithoutAnElectionTimeout(t *testing.T) {
	c := newCluster(t, 3, 1, calm).createAll()
	c.grow()
	c.replicate("a")

	for _, n := range c.nodes[1:] {
		other, err := c.nodes[4-n.node].replica().status()
		c.must(err)
		c.until(func() bool {
			hasReplied, _ := n.replica().contacts.greeted.Load(other.Replica)
			status, _ := n.replica().group.Group.Status(n.replica().ctx)
			return hasReplied == true && len(unboundServers(status)) == 0
		})
	}

	c.must(c.nodes[0].RemoveRaft(testID))
	c.submit("b")
}

func TestRemovalWaitsForTheNewcomerIfAnotherMemberIsDown(t *testing.T) {
	c := newCluster(t, 4, 1, smallSegments, calm)
	newcomer := startMove(c)
	c.nodes[2].Stop()

	// Without the newcomer's vote, the remaining members could neither commit the removal nor elect a leader.
	c.nodes[0].postponesRemovals(c.peers[:2]...)

	newcomer.create(journalState{})
	c.change(proto.ConfRemoveNode, c.peers[1])
	c.submit("b")
	newcomer.awaits("a", "b")
}

func TestRemovalWaitsForANewcomerThatAlreadyVotes(t *testing.T) {
	c := newCluster(t, 3, 1, smallSegments, calm)
	newcomer := c.nodes[2]
	c.nodes = c.nodes[:2]
	c.createAll().grow()
	c.change(proto.ConfAddNode, proto.Peer{ID: 3})

	c.nodes[0].postponesRemovals(c.peers[1], c.peers[0])
	c.submit("a")

	newcomer.create(journalState{})
	c.change(proto.ConfRemoveNode, c.peers[1])
	c.submit("b")
	newcomer.awaits("a", "b")
}

// postponesRemovals checks that one attempt to remove each peer fails with a transient error, and changes no member.
func (n *testNode) postponesRemovals(peers ...proto.Peer) {
	n.c.Helper()
	leader := n.replica()
	before, _ := leader.status()

	for _, peer := range peers {
		change := proto.ConfChange{Type: proto.ConfRemoveNode, Peer: peer}
		attempt := make(chan error, 1)
		go func() { attempt <- leader.membership.propose(change, encodeChange(&change)) }()

		n.c.until(func() bool {
			status, _ := leader.status()
			n.c.equal(status.Membership.Index, before.Membership.Index)
			return len(attempt) > 0
		})
		n.c.equal(<-attempt, raftyard.ErrInProgress)
	}
}

func TestRemovalThatNeedsAnAbsentNewcomerFailsWithErrRetryLater(t *testing.T) {
	c := newCluster(t, 3, 3, smallSegments).createAll()
	c.replicate("a")
	c.change(proto.ConfAddNode, proto.Peer{ID: 4})
	c.replicate("b")
	c.nodes[2].Stop()

	// An election ends an attempt with another error.
	c.until(func() bool {
		err := errorOf(c.leader().ChangeMember(testID, proto.ConfRemoveNode, c.peers[1], nil))
		c.equal(err == nil, false)
		return err == ErrRetryLater
	})

	c.submit("c")
	c.equal(c.leader().GetPeers(testID), []uint64{1, 2, 3, 4})
}

// startMove creates a raft on the first three nodes, and adds node 4. That node does not create its replica yet.
func startMove(c *cluster) (newcomer *testNode) {
	newcomer = c.nodes[3]
	c.nodes = c.nodes[:3]
	c.createAll().grow()
	c.replicate("a")
	c.change(proto.ConfAddNode, proto.Peer{ID: 4})

	c.nodes = append(c.nodes, newcomer)
	return newcomer
}

func TestNewcomerReplacesAMemberThatFailsDuringARemoval(t *testing.T) {
	c := newCluster(t, 4, 1, smallSegments, calm)
	newcomer := startMove(c)
	leader := c.nodes[0]
	before := leader.Status(testID).Index

	// This member still replies to the leader's probe, but acknowledges no more entries.
	c.must(c.nodes[1].replica().group.Close(context.Background()))
	_, errs := leader.ChangeMember(testID, proto.ConfRemoveNode, c.peers[2], nil).AsyncResponse()
	c.until(func() bool { return leader.Status(testID).Index > before })
	c.nodes[1].Stop()

	newcomer.create(journalState{})
	leader.awaitsVoters(1, 2, 4)
	c.submit("b")
	newcomer.awaits("a", "b")
	c.equal(len(errs), 0)
}

func TestNewcomerReplacesALeaderThatFailsRightAfterARemoval(t *testing.T) {
	c := newCluster(t, 4, 1, smallSegments, calm)
	c.prepare = func(n *testNode, j *journal) {
		j.onChange = func(change *proto.ConfChange) {
			if change.Type == proto.ConfRemoveNode && n.node == 1 {
				n.replica().stop(ErrStopped)
			}
		}
	}
	newcomer := startMove(c)
	survivor := c.nodes[1]

	c.nodes[0].ChangeMember(testID, proto.ConfRemoveNode, c.peers[2], nil)
	c.until(func() bool { return c.nodes[0].replica() == nil })
	c.nodes[0].Stop()
	c.nodes[2].Stop()

	// The remaining members need an ordinary election timeout.
	for _, n := range []*testNode{survivor, newcomer} {
		n.config.TickInterval = tickInterval
		n.start()
	}
	survivor.create(survivor.journal.state())
	newcomer.create(journalState{})

	c.submit("b")
	newcomer.awaits("a", "b")
}
