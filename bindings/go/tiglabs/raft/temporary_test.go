//go:build cgo && linux

package raft

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestServerWithoutADataDirKeepsOnlyAMemoryStorage(t *testing.T) {
	c := newCluster(t, 3, 3, smallSegments, func(config *Config) { config.DataDir = "" })
	n := c.nodes[0]
	c.fails(n.CreateRaft(n.raftConfig(journalState{})), "set Config.DataDir")
	c.inMemory()

	restartInMemory(false, c.nodes[1:]...)
	c.continuesWith("old", "kept")
}

func TestOnlyTheTemporaryLogsOfExitedProcessesAreDeleted(t *testing.T) {
	c := newCluster(t, 0, 0)
	parent := t.TempDir()
	running, err := createTemporaryRoot(parent)
	c.must(err)

	exited := filepath.Join(parent, temporaryPrefix+"exited")
	starting := filepath.Join(parent, temporaryPrefix+"starting")
	foreign := filepath.Join(parent, "foreign")
	for _, dir := range []string{running, exited, foreign} {
		c.must(os.MkdirAll(filepath.Join(dir, "node-1"), privateMode))
	}
	c.must(errors.Join(os.Mkdir(starting, privateMode), os.Symlink(foreign, filepath.Join(parent, temporaryPrefix+"link"))))

	_, err = createTemporaryRoot(parent)
	c.must(err)
	c.equal([]bool{isDir(running), isDir(starting), isDir(foreign + "/node-1"), isDir(exited)}, []bool{true, true, true, false})
}

func TestTemporaryLogsOfOtherUsersAreKept(t *testing.T) {
	c := newCluster(t, 0, 0)
	root := filepath.Join(t.TempDir(), temporaryPrefix+"exited")
	c.must(os.MkdirAll(filepath.Join(root, "node-1"), privateMode))

	removeIfAbandoned(root, os.Geteuid()+1)
	c.equal(isDir(filepath.Join(root, "node-1")), true)
}

// The peers could not distinguish the empty log of a new process from the log that has voted.
func TestWideNodeIDNeedsADataDir(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	n.Stop()
	n.config.NodeID, n.config.DataDir = 1<<32, ""

	server, err := NewRaftServer(&n.config)
	if err == nil {
		server.Stop()
	}
	c.fails(err, "set Config.DataDir")
}
