//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/proto"
	"raftyard/tiglabs/raft/storage/wal"
)

// smallSegments speeds up the tests that open many logs.
func smallSegments(config *Config) {
	config.Options = map[string]string{"segment_bytes": "256KiB", "entry_bytes_max": "16KiB"}
}

// newDisk returns a directory that counts as a disk.
func (c *cluster) newDisk() string {
	top := filepath.Join(c.TempDir(), "disk")
	c.must(os.MkdirAll(filepath.Join(top, layout.RootName), 0o755))
	return top
}

// useNewDisk moves the directory of the test's raft to an empty disk.
func (n *testNode) useNewDisk() (top string) {
	top = n.c.newDisk()
	n.dir = filepath.Join(top, "partition", "wal")
	return top
}

func (c *cluster) onSeparateDisks() *cluster {
	for _, n := range c.nodes {
		n.useNewDisk()
	}
	return c
}

func (n *testNode) reinstall() {
	n.Stop()
	n.config.DataDir = n.c.TempDir()
	n.useNewDisk()
	n.start()
}

// createOther starts a further raft on a disk.
func (n *testNode) createOther(id uint64, top string, peers ...proto.Peer) *journal {
	n.c.Helper()
	log, err := wal.NewStorage(filepath.Join(top, "other"), nil)
	n.c.must(err)

	j := &journal{}
	n.c.must(n.CreateRaft(&RaftConfig{ID: id, Peers: peers, Storage: log, StateMachine: j}))
	return j
}

func (c *cluster) submitOther(id uint64, command string) {
	c.Helper()
	c.until(func() bool {
		return slices.ContainsFunc(c.nodes, func(n *testNode) bool { return errorOf(n.Submit(id, []byte(command))) == nil })
	})
}

func TestDetachedDiskStopsOnlyItsRafts(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	failing := n.useNewDisk()
	healthy := c.newDisk()
	c.createAll().submit("a")
	other := n.createOther(8, healthy, c.peers...)

	c.must(os.Rename(failing, failing+"-detached"))
	c.until(func() bool { return n.journal.state().fatal != nil })
	c.fails(n.journal.state().fatal.Err, syscall.EIO.Error())
	c.submitOther(8, "while running")
	c.equal(other.state().fatal, (*FatalError)(nil))

	n.start()
	other = n.createOther(8, healthy, c.peers...)
	c.submitOther(8, "after a restart")
	c.equal(other.state().commands, []string{"while running", "after a restart"})

	// The disk returns under another path.
	n.dir = filepath.Join(failing+"-detached", "partition", "wal")
	n.create(journalState{})
	n.awaits("a")
}

func TestRaftsOfADiskShareALogThatClosesAfterTheLastRaft(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	h := n.host.(*host)
	n.createOther(8, n.useNewDisk(), c.peers...)
	c.createAll().submit("a")
	c.equal(len(h.disks.all()), 2)

	c.must(errors.Join(n.RemoveRaft(8), n.RemoveRaft(testID)))
	c.until(func() bool { return len(h.disks.all()) == 1 })

	n.create(journalState{})
	n.awaits("a")
}

func TestRaftsOnOtherDisksSurviveDataDir(t *testing.T) {
	c := newCluster(t, 2, 2, smallSegments).onSeparateDisks().createAll()
	n := c.nodes[0]
	c.submit("a")

	lost := n.mainDisk()
	c.must(os.Rename(n.config.DataDir, filepath.Join(c.TempDir(), "lost")))
	<-lost.ctx.Done()
	c.submit("b")

	n.start()
	n.Stop()
	c.must(os.WriteFile(filepath.Join(n.config.DataDir, layout.IDName), []byte("corrupt"), 0o644))
	n.start()
	n.create(journalState{})
	c.submit("c")
	n.awaits("a", "b", "c")
}

// Only nodes 1 and 2 have a command. Node 2 loses it, and must not form a majority with node 3.
func TestReplicaWithoutItsLogDoesNotVote(t *testing.T) {
	replaceDisk := func(n *testNode) {
		n.useNewDisk()
		n.start()
	}

	for name, test := range map[string]struct {
		lose func(*testNode)
		// isBound is set if node 3 has known the log of node 2.
		isBound bool
	}{
		"known disk":   {replaceDisk, true},
		"unknown disk": {replaceDisk, false},
		"unknown host": {(*testNode).reinstall, false},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 3, 3, smallSegments)
			keeper := c.nodes[0]
			loser := c.nodes[1]
			laggard := c.nodes[2]
			loser.useNewDisk()

			keeper.create(journalState{})
			laggard.create(journalState{})
			c.submit("a")
			c.until(func() bool { return laggard.replica().survey.last(2).State == stateAbsent })

			if test.isBound {
				loser.create(journalState{})
				c.until(func() bool { return len(laggard.replica().bindings.known().Bound) == 3 })
				laggard.Stop()
			} else {
				laggard.Stop()
				loser.create(journalState{})
			}
			c.submit("acknowledged")
			c.must(keeper.RemoveRaft(testID))

			test.lose(loser)
			laggard.start()
			laggard.create(journalState{})
			loser.create(journalState{})
			c.until(func() bool { return loser.replica().survey.lost.Load() != 0 || laggard.IsLeader(testID) })
			c.equal(loser.replica().bindings.published.Load(), uint64(0))

			keeper.create(journalState{})
			c.submit("b")
			for _, n := range c.nodes {
				n.awaits("a", "acknowledged", "b")
			}
		})
	}
}

func TestReinstalledHostIsAddedAgainAndHostsNewRafts(t *testing.T) {
	c := newCluster(t, 3, 3, smallSegments).createAll()
	n := c.nodes[2]
	c.submit("a")
	n.awaits("a")

	n.reinstall()
	c.change(proto.ConfRemoveNode, c.peers[2])
	c.change(proto.ConfAddNode, c.peers[2])
	n.create(journalState{})
	n.awaits("a")

	n.createOther(8, c.newDisk(), c.peers[1:]...)
	c.nodes[1].createOther(8, c.newDisk(), c.peers[1:]...)
	c.submitOther(8, "needs both members")
}

func TestReinstalledNewcomerVotesAlthoughAMemberIsLost(t *testing.T) {
	c := newCluster(t, 3, 2, smallSegments, calm).createAll()
	newcomer := c.nodes[2]
	for _, n := range c.nodes[:2] {
		c.until(func() bool { return n.replica().survey.ask([]uint64{3})[3].State == stateAbsent })
	}
	newcomer.reinstall()

	leader := c.leader()
	follower := c.nodes[2-leader.node]
	c.until(func() bool { return leader.replica().survey.ask([]uint64{3})[3].IsForgetful })
	c.change(proto.ConfAddNode, proto.Peer{ID: 3})
	c.until(func() bool { return len(follower.replica().bindings.known().Added) > 0 })
	follower.Stop()

	newcomer.create(journalState{})
	c.submit("a")
	newcomer.awaits("a")
}

func TestMissingLogIsNotMistakenForAnEmptyLog(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	root := filepath.Join(n.useNewDisk(), layout.RootName)
	c.createAll().submit("a")

	n.start()
	c.must(os.RemoveAll(root))
	c.fails(n.CreateRaft(n.raftConfig(journalState{})), "restore "+root)
}

func TestRenamedDirectoryKeepsItsLogUntilItIsDeleted(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments).createAll()
	n := c.nodes[0]
	c.submit("a")
	n.Stop()
	c.must(os.Rename(n.dir, n.dir+"-backup"))
	n.start()

	slot := n.mainDisk().registry.slot(testID)
	slot.acquire(context.Background())
	slot.sweep(context.Background(), true)
	slot.release()
	c.equal(n.hasLog(), true)

	c.must(os.RemoveAll(n.dir + "-backup"))
	c.until(func() bool { return !n.hasLog() })
}

func TestWideNodeIDKeepsOneLog(t *testing.T) {
	c := newCluster(t, 2, 2, smallSegments, func(config *Config) { config.NodeID |= config.NodeID / 2 << 40 }).onSeparateDisks()
	wide := c.nodes[1]
	c.peers[1].ID = wide.node
	for _, n := range c.nodes {
		n.create(journalState{})
	}

	c.submit("a")
	c.equal(wide.replica().disk.home, wide.config.DataDir)
}

func TestPortClosesConnectionsThatNameNoLog(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)

	for _, start := range []string{"GET / HTTP/1.1\r\n", wireMagic + "\x05\x01\x00\x00\xff\xff\xff\xff", wireMagic + "\x05\x01"} {
		connection, err := net.Dial("tcp", c.nodes[0].config.ReplicateAddr)
		c.must(err)
		defer connection.Close()

		_, err = connection.Write(append([]byte(start), make([]byte, 100)...))
		c.must(err)
		received, _ := connection.Read(make([]byte, 1))
		c.equal(received, 0)
	}
}

// RAFTYARD_DATA_DIR=~/.raftyard gives DataDir such a path.
func TestDataDirInsideADirectoryNamedLikeARoot(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	n.Stop()
	n.config.DataDir = filepath.Join(c.newDisk(), layout.RootName, "node-1")
	n.start()

	n.dir = filepath.Join(n.config.DataDir, "..", "..", "wal")
	c.createAll().submit("a")
	c.equal(n.replica().disk.home, n.config.DataDir)

	n.Stop()
	moved := filepath.Join(c.TempDir(), "moved")
	c.must(os.Rename(n.config.DataDir, moved))
	n.config.DataDir = moved
	n.start()
	n.create(journalState{})
	n.awaits("a")
}

func TestDataDirThatIsLinkedIntoARootDoesNotTakeTheRaftsOfThatDisk(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	n.Stop()
	n.config.DataDir = filepath.Join(n.useNewDisk(), layout.RootName, "node-1")
	c.must(os.Symlink(c.newDisk(), n.config.DataDir))
	n.start()

	c.createAll()
	c.equal(n.replica().disk.isOutsideDataDir(), true)
}
