//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"raftyard/tiglabs/raft/proto"
)

// calls returns the reports that a test's hooks have noted, without those of the monitor.
func (j *journal) calls() []string {
	return slices.DeleteFunc(slices.Clone(j.state().reports), func(report string) bool { return !strings.HasPrefix(report, "call ") })
}

func TestBlockedStateMachinesDelayNoOtherRaft(t *testing.T) {
	c := newCluster(t, 1, 1, calm, func(config *Config) { config.Options["apply_threads"] = "1" })
	n := c.createAll().leader()
	gate, _ := c.gate()

	var blocked atomic.Uint64
	for i := uint64(1); i <= 5; i++ {
		j := &journal{onApply: func(string, uint64) error { blocked.Add(1); <-gate; return nil }}
		c.must(n.CreateRaft(soleMember(100+i, j)))
		n.Submit(100+i, []byte("blocks"))
		c.until(func() bool { return blocked.Load() == i })
	}

	c.submit("a")
}

func TestFollowerLearnsOfEachLeaderBeforeItsCommands(t *testing.T) {
	c := newCluster(t, 3, 1, calm)
	c.prepare = func(n *testNode, j *journal) {
		j.onApply = func(command string, _ uint64) error { j.note("call ", command); return nil }
		j.onLeader = func(leader uint64) {
			if visible, _ := n.LeaderTerm(testID); visible == NoLeader {
				j.note("call ", leader)
			}
		}
	}
	c.createAll().submit("a")
	c.grow()
	c.nodes[2].awaits("a")

	c.nodes[1].takesOver()
	c.replicate("b")
	c.equal(c.nodes[2].journal.calls(), []string{"call 1", "call a", "call 0", "call 2", "call b"})
}

func TestCommandThatArrivesDuringCreateRaftFollowsHandleLeaderChange(t *testing.T) {
	c := newCluster(t, 3, 1, calm).createAll()
	c.grow()
	n := c.nodes[2]
	c.submit("replayed")
	n.awaits("replayed")
	c.must(n.RemoveRaft(testID))
	index := c.submit("missed")

	c.prepare = func(n *testNode, j *journal) {
		j.onLeader = func(leader uint64) { j.note("call ", leader) }
		j.onApply = func(command string, _ uint64) error {
			j.note("call ", command)
			for deadline := time.Now().Add(patience); n.CommittedIndex(testID) < index && time.Now().Before(deadline); {
				time.Sleep(time.Millisecond)
			}
			return nil
		}
	}
	n.create(journalState{})

	n.awaits("replayed", "missed")
	c.equal(n.journal.calls(), []string{"call replayed", "call 1", "call missed"})
}

func TestRemoveRaftWaitsForApplySnapshotAndReportsTheRemoval(t *testing.T) {
	c := newCluster(t, 2, 1, calm)
	gate, open := c.gate()
	c.prepare = func(_ *testNode, j *journal) {
		j.onRestore = func() error { j.note("restoring"); <-gate; return nil }
	}
	c.nodes[0].truncateTo(c.createAll().submit("a"))
	n := c.nodes[1]
	addEmpty(n)
	n.awaitsReport("restoring")

	after := make(chan journalState, 1)
	go func() {
		n.RemoveRaft(testID)
		after <- n.journal.state()
	}()
	c.until(func() bool { return n.Status(testID).Stopped })
	c.submit("b")
	open()

	state := <-after
	c.equal([]any{state.restores, slices.Contains(state.reports, "stopped")}, []any{1, true})
}

func TestCallbackDoesNotWaitForItselfInRemoveRaft(t *testing.T) {
	c := newCluster(t, 1, 1, calm)
	isWaitedFor := make(chan bool, 1)

	c.prepare = func(n *testNode, j *journal) {
		// The depth of the call must not matter.
		var descend func(depth int)
		descend = func(depth int) {
			if depth > 0 {
				descend(depth - 1)
				return
			}
			start := time.Now()
			n.RemoveRaft(testID)
			isWaitedFor <- time.Since(start) >= exclusionWaitMax
		}
		j.onLeader = func(uint64) { descend(1000) }
	}

	c.createAll()
	c.equal(<-isWaitedFor, false)
}

// hookedSnapshot calls a function before each block.
type hookedSnapshot struct {
	proto.Snapshot
	before func() error
}

func (s hookedSnapshot) Next() ([]byte, error) {
	if err := s.before(); err != nil {
		return nil, err
	}
	return s.Snapshot.Next()
}

func TestSlowOrFailingNextDoesNotDisturbTheLeader(t *testing.T) {
	c := newCluster(t, 2, 1)
	gate, open := c.gate()
	var isReading atomic.Bool
	failOnce := func() error {
		if isReading.Swap(true) {
			return nil
		}
		<-gate
		return errors.New("unreadable")
	}
	c.prepare = func(_ *testNode, j *journal) {
		j.onSnapshot = func() (proto.Snapshot, error) { return hookedSnapshot{snapshotOf(j.state()), failOnce}, nil }
		j.onRestore = func() error { j.note("call in term ", c.nodes[0].Status(testID).Term); return nil }
	}
	c.nodes[0].truncateTo(c.createAll().submit("a"))
	term := c.nodes[0].Status(testID).Term
	addEmpty(c.nodes[1])

	c.until(isReading.Load)
	c.submit("b")
	open()

	c.nodes[1].awaits("a", "b")
	c.equal(c.nodes[1].journal.calls(), []string{fmt.Sprint("call in term ", term)})
}

func TestCreateRaftNeverRepeatsAnEmptySnapshotItself(t *testing.T) {
	c := newCluster(t, 2, 1, calm)
	c.prepare = func(_ *testNode, j *journal) {
		j.onSnapshot = func() (proto.Snapshot, error) { return &blockList{j.state().index, []string{""}, io.EOF}, nil }
	}
	c.nodes[0].truncateTo(c.createAll().submit("copied", "too"))
	n := c.nodes[1]
	n.createWith(func(*journal, proto.SnapIterator) error { return nil })
	c.change(proto.ConfAddNode, proto.Peer{ID: 2})
	n.awaitsVoters(1, 2)
	c.submit("a")
	n.awaits("a")

	// Only a state machine that has data needs the snapshot again.
	for applied := 0; applied <= 1; applied++ {
		c.must(n.RemoveRaft(testID))
		gate, open := c.gate()
		config := n.raftConfig(journalState{index: uint64(applied)})
		config.StateMachine = restorer{n.journal, func(j *journal, _ proto.SnapIterator) error {
			<-gate
			j.note("call ")
			return nil
		}}

		c.must(n.CreateRaft(config))
		open()
		n.awaits("a")
		c.equal(len(n.journal.calls()), applied)
	}
}

func TestErrorDuringTheReplayFailsCreateRaft(t *testing.T) {
	c := newCluster(t, 1, 1, calm).createAll()
	c.submit("a", "b")
	n := c.nodes[0]
	n.start()

	failure := errors.New("the disk is broken")
	config := n.raftConfig(journalState{})
	n.journal.onApply = func(command string, _ uint64) error { return map[string]error{"a": failure}[command] }
	c.equal(errors.Is(n.CreateRaft(config), failure), true)
	c.equal(len(n.journal.state().commands), 0)

	n.create(journalState{})
	n.awaits("a", "b")
}

func TestLogPrevailsOverAnAppliedBeyondItsEnd(t *testing.T) {
	c := newCluster(t, 1, 1, calm)
	n := c.nodes[0]

	for _, command := range []string{"without a log", "after a restart", "after RemoveRaft"} {
		config := n.raftConfig(journalState{})
		config.Applied = 1000
		c.must(n.CreateRaft(config))

		c.submit(command)
		n.awaits(command)

		if c.must(n.RemoveRaft(testID)); command == "without a log" {
			n.start()
		}
	}
}

func TestEntriesAreMeasuredWithoutTheirEnvelopes(t *testing.T) {
	c := newCluster(t, 1, 1, calm)
	n := c.nodes[0]
	config := n.raftConfig(journalState{})
	c.must(n.CreateRaft(config))
	first := c.submit("a", "b", "c") - 2

	for bytesMax, count := range map[uint64]int{0: 1, 35: 1, 36: 2, MB: 3} {
		served, _ := n.GetEntries(testID, first, bytesMax).Response()
		stored, isCompacted, err := config.Storage.Entries(first, first+3, bytesMax)
		c.equal([]any{len(stored), stored, isCompacted, err}, []any{count, served, false, nil})
	}

	term, _, err := config.Storage.Term(first)
	c.equal([]any{term, err}, []any{n.Status(testID).Term, nil})
}

// peerMonitor notes the PeerIDs that it receives.
type peerMonitor struct{ *journal }

func (m peerMonitor) RemovePeer(_ uint64, peer proto.Peer) { m.note("removed PeerID ", peer.PeerID) }

func (m peerMonitor) RemovePartition(_ uint64, peers []proto.Peer) {
	for _, peer := range peers {
		m.note("stopped PeerID ", peer.PeerID)
	}
}

func TestCallbacksOfAFollowerReceiveEachPeerID(t *testing.T) {
	c := newCluster(t, 2, 2, calm, smallSegments)
	for i, n := range c.nodes {
		c.peers[i].PeerID = 10 * n.node
	}
	for _, n := range c.nodes {
		config := n.raftConfig(journalState{})
		config.Leader = 1
		config.Monitor = peerMonitor{n.journal}
		c.must(n.CreateRaft(config))
	}

	follower := c.nodes[1]
	absent := proto.Peer{ID: 3, PeerID: 30}
	c.change(proto.ConfAddNode, absent)
	c.change(proto.ConfRemoveNode, absent)
	follower.awaitsReport("removed PeerID 30")
	for _, change := range follower.journal.state().changes {
		c.equal(change.Peer, absent)
	}

	c.must(follower.RemoveRaft(testID))
	follower.awaitsReport("stopped PeerID 10")
	follower.awaitsReport("stopped PeerID 20")
}
