//go:build cgo && linux

package raft

import (
	"encoding/binary"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

func TestDirectoriesArePrivate(t *testing.T) {
	c := newCluster(t, 1, 1, func(config *Config) { config.DataDir = filepath.Join(config.DataDir, "new") }).createAll()
	n := c.nodes[0]
	c.submit("secret")

	expectPrivate := func(paths ...string) {
		for _, path := range paths {
			info, err := os.Stat(path)
			c.must(err)
			c.equal([]any{path, info.Mode().Perm()}, []any{path, fs.FileMode(0o700)})
		}
	}
	var own []string
	for _, name := range []string{"log", "ledger", "rafts"} {
		own = append(own, filepath.Join(n.config.DataDir, name))
	}
	expectPrivate(n.dir, n.config.DataDir)
	expectPrivate(own...)

	n.Stop()
	for _, path := range own {
		c.must(os.Chmod(path, 0o755))
	}
	n.start()
	expectPrivate(own...)
}

func TestReservedBlocksCountAsSpaceIfThisProcessCanUseThem(t *testing.T) {
	c := newCluster(t, 0, 0)
	dir := t.TempDir()
	onlyReserved := syscall.Statfs_t{Bsize: 4096, Blocks: 100, Bfree: 5}

	c.equal(hasSpace(dir, onlyReserved), true)
	c.equal(hasSpace(filepath.Join(dir, "rejects writes"), onlyReserved), false)

	files, err := os.ReadDir(dir)
	c.equal([]any{len(files), err}, []any{0, nil})
}

// A sync has no visible effect, so this test watches for the open that precedes it.
func TestNewReplicaSyncsTheParentOfItsDirectory(t *testing.T) {
	c := newCluster(t, 1, 1)
	n := c.nodes[0]

	watcher, err := syscall.InotifyInit1(syscall.IN_NONBLOCK | syscall.IN_CLOEXEC)
	c.must(err)
	defer syscall.Close(watcher)
	_, err = syscall.InotifyAddWatch(watcher, filepath.Dir(n.dir), syscall.IN_OPEN)
	c.must(err)

	n.create(journalState{})
	c.until(n.hasLog)

	buffer := make([]byte, 64*KB)
	size, err := syscall.Read(watcher, buffer)
	c.must(err)

	// Only an event for the watched directory itself has no name.
	for events := buffer[:size]; len(events) > 0; {
		var event syscall.InotifyEvent
		header, err := binary.Decode(events, binary.NativeEndian, &event)
		c.must(err)
		if event.Len == 0 {
			return
		}
		events = events[header+int(event.Len):]
	}
	t.Fatal("a power failure could remove the raft's directory")
}

// A sync of a missing directory fails, which shows whether it was attempted.
func TestSyncIsSharedOnlyWithEarlierChangesOfTheSameDirectory(t *testing.T) {
	c := newCluster(t, 0, 0)
	dir := t.TempDir()
	earlier := time.Now().Add(-time.Second)

	var shared sharedSync
	c.must(shared.syncSince(dir, earlier))
	c.must(os.Remove(dir))

	c.must(shared.syncSince(dir, earlier))
	c.fails(shared.syncSince(dir, time.Now()), "no such file")
	c.fails(shared.syncSince(dir+"-other", earlier), "no such file")
}
