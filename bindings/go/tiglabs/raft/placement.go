//go:build cgo && linux

package raft

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"raftyard/tiglabs/raft/internal/layout"
)

const (
	tmpfsMagic = 0x01021994
	ramfsMagic = 0x858458f6
	// mayCreateFiles is W_OK and X_OK of access(2).
	mayCreateFiles = 3
)

// rootFor returns the directory for the logs of a raft's disk, or nothing if the raft belongs into DataDir's log.
//
// The root is as high as possible, because an application may delete or rename any directory near the raft's own.
func rootFor(dir, dataDir string) (string, error) {
	ancestors, err := ancestorsOnDisk(dir)
	if err != nil || isInMemory(dir) {
		return "", err
	}
	if own, err := ancestorsOnDisk(dataDir); err == nil && own[0] == ancestors[0] {
		return "", nil
	}

	for _, ancestor := range ancestors {
		root := filepath.Join(ancestor, layout.RootName)
		if err = syscall.Access(root, mayCreateFiles); err == syscall.ENOENT {
			err = syscall.Access(ancestor, mayCreateFiles)
		}
		if err == nil {
			return root, nil
		}
	}
	return "", fmt.Errorf("%s is not writable; repair its disk or its permissions: %w", dir, err)
}

// ancestorsOnDisk lists the directories from the top of a disk down to dir. The top is the closest ancestor that has a
// root, or else the mount point.
func ancestorsOnDisk(dir string) (ancestors []string, err error) {
	if dir, err = filepath.EvalSymlinks(dir); err != nil {
		return nil, err
	}

	for device := deviceOf(dir); ; dir = filepath.Dir(dir) {
		ancestors = append([]string{dir}, ancestors...)

		_, missing := os.Stat(filepath.Join(dir, layout.RootName))
		if parent := filepath.Dir(dir); missing == nil || parent == dir || deviceOf(parent) != device {
			return ancestors, nil
		}
	}
}

func isInMemory(dir string) bool {
	var info syscall.Statfs_t
	return syscall.Statfs(dir, &info) == nil && (uint32(info.Type) == tmpfsMagic || uint32(info.Type) == ramfsMagic)
}

// plainHome returns the home of the server's plain log.
func plainHome(dataDir string) string {
	if id, err := layout.ReadID(dataDir); err == nil && id == 0 {
		return dataDir
	}
	return filepath.Join(dataDir, layout.PlainName)
}

// prepareHome returns the id of the log in a home. An empty log always gets a new id, so that no peer mistakes it for
// a log that was lost.
func prepareHome(home string, server uint64) (uint64, error) {
	files, err := os.ReadDir(filepath.Join(home, "log"))
	if ignoreMissing(err) != nil {
		return 0, err
	}

	if len(files) == 0 {
		id := layout.NewID(server)
		if err := makeDir(home); err != nil || layout.IsPlain(id) {
			return id, err
		}
		return id, writeJSON(filepath.Join(home, layout.IDName), layout.NewIdentity(id))
	}

	id, err := layout.ReadID(home)
	switch {
	case err != nil || id == 0:
		return server, err
	case layout.Server(id) != server:
		return 0, fmt.Errorf("it belongs to node %d, but this is node %d; use that NodeID", layout.Server(id), server)
	}
	return id, nil
}
