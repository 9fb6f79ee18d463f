//go:build cgo && linux

package raft

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/proto"
	"raftyard/tiglabs/raft/storage"
	"raftyard/tiglabs/raft/storage/wal"
)

// releasedRaft describes a raft in the archives. Its commands are numbered from 0.
type releasedRaft struct {
	id       uint64
	members  []uint64
	commands int
	// dir is empty for a MemoryStorage.
	dir string
	// disk is empty if the node has only the disk of its DataDir.
	disk string
}

var releasedRafts = []releasedRaft{
	{id: 1, members: []uint64{1, 2, 3}, commands: 20, dir: "log"},
	// This raft was truncated, and node 4 has replaced node 3 by means of a snapshot.
	{id: 2, members: []uint64{1, 2, 4}, commands: 50, dir: "log"},
	{id: 3, members: []uint64{1, 2, 3}, commands: 20, dir: "renamed"},
	// This raft was deleted and created again.
	{id: 4, members: []uint64{1, 2, 3}, commands: 5, dir: "log"},
	{id: 5, members: []uint64{1, 2, 3}, commands: 20},
	// This raft has lost two members by force.
	{id: 6, members: []uint64{1}, commands: 25, dir: "log"},
}

// tests/released/README.md describes the archives.
func TestTheDirectoriesOfEachReleaseOpen(t *testing.T) {
	for _, release := range []string{"0.1.4", "0.1.5"} {
		t.Run(release, func(t *testing.T) {
			c := newReleasedCluster(t, "tiglabs-"+release)
			for _, raft := range releasedRafts {
				c.checkReleased(raft)
			}
			c.nodes[0].checkRejectedByRelease()
		})
	}
}

func TestTheLogsThatAReleaseWroteToSeveralDisksOpen(t *testing.T) {
	c := newReleasedCluster(t, "tiglabs-disks-0.1.5")
	first := c.nodes[0]
	homeOf := func(raft releasedRaft) string { return first.host.(*host).replica(raft.id).disk.home }

	for _, raft := range releasedRafts {
		raft.disk = fmt.Sprint("disk", raft.id%2)
		c.checkReleased(raft)

		top := filepath.Join(filepath.Dir(first.config.DataDir), raft.disk)
		c.equal(strings.HasPrefix(homeOf(raft), top), raft.dir != "")
	}

	// This raft was created with a third member that had only a plain log.
	plain := releasedRaft{id: 7, members: []uint64{1, 2}, commands: 20, dir: "log", disk: "disk1"}
	c.checkReleased(plain)
	c.equal(homeOf(plain), filepath.Join(first.config.DataDir, layout.PlainName))
}

// checkRejectedByRelease reads two files as the server and the export of release 0.1.5 do.
func (n *testNode) checkRejectedByRelease() {
	var identity struct{ ID uint64 }
	n.c.fails(readJSON(filepath.Join(n.config.DataDir, layout.IDName), &identity), "cannot unmarshal string")
	n.c.fails(readJSON(filepath.Join(n.config.DataDir, "ledger", "0"), &ledgerEntry{}), "invalid character")

	log := n.mainDisk().id
	n.start()
	n.c.equal(n.mainDisk().id, log)
}

func newReleasedCluster(t *testing.T, name string) *cluster {
	root := t.TempDir()
	archive := "../../../../tests/released/data/" + name + ".tar.xz"
	if err := exec.Command("tar", "-xof", archive, "-C", root).Run(); err != nil {
		t.Fatal(err)
	}

	return newCluster(t, 4, 0, smallSegments, func(config *Config) {
		config.DataDir = filepath.Join(root, fmt.Sprint("node", config.NodeID), "shared")
	})
}

func (c *cluster) checkReleased(raft releasedRaft) {
	var expected []string
	for number := 0; number < raft.commands; number++ {
		expected = append(expected, fmt.Sprint("raft ", raft.id, " item ", number))
	}

	var journals []*journal
	for _, member := range raft.members {
		journals = append(journals, c.nodes[member-1].openReleased(raft))
	}
	awaitExpected := func() {
		for _, j := range journals {
			c.until(func() bool { return slices.Equal(j.state().commands, expected) })
			c.equal(j.state().faults, 0)
		}
	}
	awaitExpected()

	c.until(func() bool {
		return slices.ContainsFunc(c.nodes, func(n *testNode) bool {
			return n.IsLeader(raft.id) && errorOf(n.Submit(raft.id, []byte("new"))) == nil
		})
	})
	expected = append(expected, "new")
	awaitExpected()
}

// openReleased creates the raft with the state that its application has saved, which lacks the last commands.
func (n *testNode) openReleased(raft releasedRaft) *journal {
	home := filepath.Join(filepath.Dir(n.config.DataDir), raft.disk, fmt.Sprint("raft", raft.id))

	var saved struct {
		Index uint64
		Items []string
	}
	if data, err := os.ReadFile(filepath.Join(home, "state")); !errors.Is(err, fs.ErrNotExist) {
		n.c.must(json.Unmarshal(data, &saved))
	}
	n.c.equal(len(saved.Items) < raft.commands, true)

	j := &journal{commands: saved.Items, index: saved.Index}
	config := &RaftConfig{ID: raft.id, Applied: saved.Index, StateMachine: j}
	for _, member := range raft.members {
		config.Peers = append(config.Peers, proto.Peer{ID: member, PeerID: 100 + member})
	}

	if raft.dir == "" {
		config.Storage = storage.NewMemoryStorage(n.RaftServer, raft.id, 100)
	} else {
		log, err := wal.NewStorage(filepath.Join(home, raft.dir), nil)
		n.c.must(err)
		config.Storage = log
	}

	n.c.must(n.CreateRaft(config))
	return j
}
