//go:build cgo && linux

package raft

import (
	"errors"
	"io"
	"os"
	"testing"

	"raftyard/tiglabs/raft/proto"
)

// restorer replaces the ApplySnapshot method of a journal.
type restorer struct {
	*journal
	restore func(*journal, proto.SnapIterator) error
}

func (r restorer) ApplySnapshot(_ []proto.Peer, blocks proto.SnapIterator) error {
	return r.restore(r.journal, blocks)
}

func (n *testNode) createWith(restore func(*journal, proto.SnapIterator) error) {
	n.c.Helper()
	config := n.raftConfig(journalState{})
	config.StateMachine = restorer{n.journal, restore}
	n.c.must(n.CreateRaft(config))
}

func TestReplicaReopensIfItStoppedAtTheEndOfApplySnapshot(t *testing.T) {
	c := newCluster(t, 2, 1)
	n := c.nodes[1]
	c.nodes[0].truncateTo(c.createAll().submit("a"))
	n.createWith(func(j *journal, blocks proto.SnapIterator) error {
		return errors.Join(j.ApplySnapshot(nil, blocks), n.RemoveRaft(testID), ErrStopped)
	})
	c.change(proto.ConfAddNode, proto.Peer{ID: 2})
	n.awaitsReport("stopped")
	n.start()
	n.create(n.journal.state())
	c.submit("b")
	n.awaits("a", "b")
}

// CubeFS copies a data partition outside Raft. Its snapshots are empty, and do not advance its stored index.
func TestCommandsAfterAnEmptySnapshotSurviveARestart(t *testing.T) {
	c := newCluster(t, 3, 2)
	c.prepare = func(n *testNode, j *journal) {
		j.onSnapshot = func() (proto.Snapshot, error) { return &blockList{n.AppliedIndex(testID), []string{""}, io.EOF}, nil }
	}
	n, index := c.nodes[2], c.createAll().submit("copied")
	c.nodes[0].truncateTo(index)
	c.nodes[1].truncateTo(index)
	ignore := func(*journal, proto.SnapIterator) error { return nil }
	n.createWith(ignore)
	c.change(proto.ConfAddNode, proto.Peer{ID: 3})
	n.takesOver()
	n.start()
	c.submit("a")
	n.createWith(ignore)
	n.awaits("a")
}

func TestPeerCannotDeleteTheLogOfARenamedDirectory(t *testing.T) {
	c := newCluster(t, 3, 3).createAll()
	c.submit("a")
	for _, n := range c.nodes {
		n.awaits("a")
	}
	moved, erased := c.nodes[0], c.nodes[1]
	moved.Stop()
	c.must(os.Rename(moved.dir, moved.dir+"-moved"))
	moved.dir += "-moved"
	moved.start()
	c.until(func() bool { _, err := call(erased.host.(*host), 1, callPing, 0, 0); return err == nil })
	erased.erase()
	erased.create(journalState{})
	erased.awaitsReport("election")
	moved.create(moved.journal.state())
	c.submit("b")
	erased.awaits("a", "b")
}

func TestRaftStartsEmptyAfterAllDirectoriesWereDeletedOffline(t *testing.T) {
	c := newCluster(t, 3, 3).createAll()
	c.submit("old")
	for _, n := range c.nodes {
		n.awaits("old")
	}
	for _, n := range c.nodes {
		n.Stop()
		c.must(os.RemoveAll(n.dir))
	}
	for _, n := range c.nodes {
		n.start()
	}
	for _, n := range c.nodes[:2] {
		n.create(journalState{})
		n.awaitsReport("election")
	}
	c.nodes[2].create(journalState{})
	c.submit("new")
	c.nodes[0].awaits("new")
}

func TestUnrelatedRaftWithTheSameIDKeepsItsLog(t *testing.T) {
	c := newCluster(t, 2, 1)
	n := c.nodes[1]
	c.peers = []proto.Peer{{ID: 2}}
	n.create(journalState{})
	c.submit("mine")
	c.peers = []proto.Peer{{ID: 1}}
	other := c.createAll().nodes[0]
	c.until(func() bool {
		return errorOf(other.ChangeMember(testID, proto.ConfAddNode, proto.Peer{ID: 2}, nil)) == nil
	})
	c.until(func() bool { _, err := call(other.host.(*host), 2, callPing, 0, 0); return err == nil })
	for range 5 {
		other.journal.update(func() { other.journal.reports = nil })
		c.until(func() bool { return len(other.journal.state().reports) > 0 || len(n.GetPeers(testID)) == 2 })
	}
	other.Stop()
	n.start()
	n.create(journalState{})
	n.awaits("mine")
}

func TestSurvivorContinuesAfterTheLeaderHasDeletedItself(t *testing.T) {
	c := newCluster(t, 2, 2)
	c.prepare = func(n *testNode, j *journal) {
		if n.node == 1 {
			j.onChange = func(*proto.ConfChange) { n.RemoveRaft(testID) }
		}
	}
	c.createAll().submit("a")
	c.nodes[0].takesOver()
	c.change(proto.ConfRemoveNode, c.peers[0])
	c.submit("b")
	c.nodes[1].awaits("a", "b")
}
