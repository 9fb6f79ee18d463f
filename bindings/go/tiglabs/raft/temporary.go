//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"hash/crc64"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/logger"
)

// A server without a DataDir gets a directory that lasts as long as the process, because tests stop a majority of their
// servers and start them again. No later process opens that directory, so the log needs no fsyncs, and the peers treat
// the server's successor as a reinstalled host.

const (
	temporaryPrefix = "raftyard-tiglabs-temporary-logs-"

	setDataDir = "set Config.DataDir or RAFTYARD_DATA_DIR"
)

var temporaryRoot = sync.OnceValues(func() (string, error) { return createTemporaryRoot(os.TempDir()) })

// useTemporaryDir includes the address in the name, because one process may run several clusters.
func (c *Config) useTemporaryDir() error {
	if layout.IsWide(c.NodeID) {
		// The peers would mistake the empty log of a new process for the log that has voted.
		return errors.New("a NodeID of more than 32 bits needs a log that outlasts the process")
	}

	root, err := temporaryRoot()
	if err != nil {
		return err
	}

	address := crc64.Checksum([]byte(c.ReplicateAddr), crc64.MakeTable(crc64.ISO))
	c.DataDir = filepath.Join(root, fmt.Sprintf("node-%d-%x", c.NodeID, address))
	logger.Warn("node %d has no DataDir, so its log in %s lasts only as long as this process", c.NodeID, c.DataDir)

	options := map[string]string{"durability": "none"}
	maps.Copy(options, c.Options)
	c.Options = options
	return nil
}

// createTemporaryRoot returns a new directory that stays locked until the process exits. Go runs no code at an exit, so
// it also deletes the roots of earlier processes.
func createTemporaryRoot(parent string) (string, error) {
	siblings, _ := os.ReadDir(parent) // The creation below reports an unusable parent.
	for _, sibling := range siblings {
		if strings.HasPrefix(sibling.Name(), temporaryPrefix) {
			removeIfAbandoned(filepath.Join(parent, sibling.Name()), os.Geteuid())
		}
	}

	root, err := os.MkdirTemp(parent, temporaryPrefix)
	if err == nil {
		_, err = lockDir(root, syscall.LOCK_EX)
	}
	return root, err
}

// removeIfAbandoned deletes a root that the user owns and no process has locked. It keeps an empty root, whose process
// may be about to lock it.
func removeIfAbandoned(root string, user int) {
	descriptor, err := lockDir(root, syscall.LOCK_EX|syscall.LOCK_NB)
	if err != nil {
		return
	}
	defer syscall.Close(descriptor)

	var info syscall.Stat_t
	if err := syscall.Fstat(descriptor, &info); err != nil || int(info.Uid) != user {
		return
	}

	if files, _ := os.ReadDir(root); len(files) > 0 {
		// After an error, the next process repeats it.
		os.RemoveAll(root)
	}
}

// lockDir returns the descriptor that holds the lock. It follows no link.
func lockDir(path string, how int) (descriptor int, err error) {
	descriptor, err = syscall.Open(path, syscall.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW|syscall.O_CLOEXEC, 0)
	if err == nil {
		if err = syscall.Flock(descriptor, how); err != nil {
			syscall.Close(descriptor)
		}
	}
	return descriptor, os.NewSyscallError("lock "+path, err)
}
