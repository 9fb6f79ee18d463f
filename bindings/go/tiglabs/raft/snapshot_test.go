//go:build cgo && linux

package raft

import (
	"bytes"
	"errors"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"raftyard"
	"raftyard/tiglabs/raft/proto"
)

func TestTruncateInsideApplyKeepsRetainLogs(t *testing.T) {
	c := newCluster(t, 1, 1, calm, func(config *Config) { config.RetainLogs = 2 })
	c.prepare = func(n *testNode, j *journal) {
		j.onApply = func(_ string, index uint64) error { n.Truncate(testID, index); return nil }
	}
	last := c.createAll().submit("a", "b", "c", "d", "e")
	c.until(func() bool { return c.nodes[0].FirstCommittedIndex(testID) == last-1 })
}

func TestTruncateStopsAtTheLastCommand(t *testing.T) {
	c := newCluster(t, 1, 1, calm).createAll()
	n, last := c.nodes[0], c.submit("a", "b")
	c.must(errorOf(n.Submit(testID, nil)))
	n.Truncate(testID, math.MaxUint64)
	c.until(func() bool { return n.FirstCommittedIndex(testID) > 1 })
	stored := n.journal.state()
	n.start()
	c.fails(n.CreateRaft(n.raftConfig(journalState{index: last - 1})), "the log starts after")
	n.create(stored)
	c.submit("c")
	n.awaits("a", "b", "c")
}

// addEmpty adds a node that knows only the other members.
func addEmpty(n *testNode) {
	n.create(journalState{})
	n.c.change(proto.ConfAddNode, proto.Peer{ID: n.node, PeerID: 10 * n.node})
}

func TestSnapshotKeepsItsBlocksAndIsReported(t *testing.T) {
	c := newCluster(t, 2, 1)
	gate, open := c.gate()
	c.prepare = func(_ *testNode, j *journal) { j.onRestore = func() error { <-gate; return nil } }
	n, commands := c.nodes[1], []string{"a", strings.Repeat("b", MB+MB/2), "c"}
	c.nodes[0].truncateTo(c.createAll().submit(commands...))
	addEmpty(n)
	c.until(func() bool {
		return n.IsRestoring(testID) && n.Status(testID).RestoringSnapshot && len(c.leader().GetPendingReplica(testID)) == 1
	})
	open()
	n.awaits(commands...)
	c.equal(n.journal.state().restoredPeers, []proto.Peer{{ID: 1}, {ID: 2, PeerID: 20}})
	c.until(func() bool { return !n.IsRestoring(testID) && !n.Status(testID).RestoringSnapshot })
}

func TestOldSnapshotIsCompletedAcrossRestartsAndSenders(t *testing.T) {
	c := newCluster(t, 3, 1)
	var flushed atomic.Pointer[journalState]
	c.prepare = func(_ *testNode, j *journal) {
		j.onSnapshot = func() (proto.Snapshot, error) { return snapshotOf(*flushed.Load()), nil }
	}
	flushed.Store(&journalState{commands: []string{"a"}, index: c.createAll().submit("a")})
	c.nodes[0].truncateTo(flushed.Load().index)
	c.submit("b", "c")
	n := c.nodes[1]
	addEmpty(n)
	n.awaits("a", "b", "c")
	c.change(proto.ConfRemoveNode, c.peers[0])
	c.submit("d")
	c.nodes[0].Stop()
	n.start()
	n.create(*flushed.Load())
	c.equal(n.journal.state().commands, []string{"a", "b", "c", "d"})
	addEmpty(c.nodes[2])
	c.nodes[2].awaits("a", "b", "c", "d")

	n.truncateTo(c.submit("e"))
	c.until(func() bool { _, err := os.Stat(n.mainDisk().registry.tail(testID).path); return os.IsNotExist(err) })
}

func TestFailedSnapshotsAreRepeated(t *testing.T) {
	c, failure := newCluster(t, 2, 1), errors.New("not now")
	var snapshots, restores atomic.Int64
	c.prepare = func(_ *testNode, j *journal) {
		j.onRestore = func() error { return map[int64]error{1: failure}[restores.Add(1)] }
		j.onSnapshot = func() (proto.Snapshot, error) {
			switch snapshots.Add(1) {
			case 1:
				return nil, failure
			case 2:
				return &blockList{j.state().index, []string{"1", "partial"}, failure}, nil
			}
			return snapshotOf(j.state()), nil
		}
	}
	c.nodes[0].truncateTo(c.createAll().submit("a"))
	addEmpty(c.nodes[1])
	c.nodes[1].awaits("a")
	c.submit("b")
	c.nodes[1].awaits("a", "b")
}

type fullFile struct{}

func (fullFile) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

func TestSnapshotThatDoesNotFitOnTheDiskIsRepeated(t *testing.T) {
	c := newCluster(t, 2, 1, smallSegments)
	n := c.nodes[1]

	var attempts atomic.Int64
	n.host.(*host).spool = func(dir string, finish func(io.Reader, *raftyard.Install) error) (raftyard.Sink, error) {
		sink, err := raftyard.Spool(dir, finish)
		if attempts.Add(1) <= 2 {
			sink.Writer = fullFile{}
		}
		return sink, err
	}

	c.nodes[0].truncateTo(c.createAll().submit("a"))
	addEmpty(n)
	c.until(func() bool { return n.journal.state().restores > 0 || n.journal.state().fatal != nil })
	c.equal(n.journal.state().fatal, (*FatalError)(nil))
	n.awaits("a")
}

type unclosableSnapshot struct{ proto.Snapshot }

func (unclosableSnapshot) Close() { panic("broken") }

func TestPanicWhileClosingASnapshotIsFatal(t *testing.T) {
	c := newCluster(t, 2, 1)
	c.prepare = func(_ *testNode, j *journal) {
		j.onSnapshot = func() (proto.Snapshot, error) { return unclosableSnapshot{snapshotOf(j.state())}, nil }
	}
	n := c.nodes[0]
	n.truncateTo(c.createAll().submit("a"))
	c.change(proto.ConfAddNode, proto.Peer{ID: 2})
	c.nodes[1].create(journalState{})
	c.until(func() bool { return n.journal.state().fatal != nil })
	c.fails(n.journal.state().fatal.Err, "broken")
}

func TestEmptyStateMachineWithATruncatedLogGetsASnapshot(t *testing.T) {
	c := newCluster(t, 3, 3).createAll()
	n, index := c.nodes[2], c.submit("a")
	for _, n := range c.nodes {
		n.awaits("a")
	}
	for _, n := range c.nodes {
		n.truncateTo(index)
	}
	n.start()
	// The call fails if the other members take too long to elect a leader.
	c.until(func() bool { return n.CreateRaft(n.raftConfig(journalState{})) == nil })
	n.awaits("a")
}

func TestCorruptFramesAreRejected(t *testing.T) {
	valid := frame{frameBlock, 1, []byte("data")}.appendTo(nil)
	for i := range valid {
		flipped := slices.Clone(valid)
		flipped[i] ^= 0x80
		for _, data := range [][]byte{flipped, valid[:i]} {
			if _, err := newFrameReader(bytes.NewReader(data)).next(frameBlock); !errors.Is(err, errFrame) {
				t.Fatalf("%x: got %v", data, err)
			}
		}
	}
}
