//go:build cgo && linux

package raft

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/logger"
)

const (
	privateMode = 0o700
	// unnamedFile is O_TMPFILE of open(2).
	unnamedFile = 0x400000 | syscall.O_DIRECTORY
)

// replaceFile writes a file atomically and durably. It also reports the write errors that produce ignores.
func replaceFile(path string, produce func(*bufio.Writer) error) error {
	file, err := os.Create(path + ".tmp")
	if err != nil {
		return err
	}
	output := bufio.NewWriter(file)
	if err = errors.Join(produce(output), output.Flush(), file.Sync(), file.Close()); err == nil {
		err = os.Rename(file.Name(), path)
	}
	if err != nil {
		os.Remove(file.Name())
		return err
	}
	return syncDir(filepath.Dir(path))
}

// ownDir is makeDir for a directory that contains only the server's files. It also makes an existing directory private.
func ownDir(path string) error {
	if err := makeDir(path); err != nil {
		return err
	}

	if err := os.Chmod(path, privateMode); err != nil {
		logger.Warn("other users may be able to read %s; make this user its owner: %v", path, err)
	}
	return nil
}

// makeDir creates a directory and its missing ancestors durably. Only their owner can enter them.
func makeDir(path string) error {
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	parent := filepath.Dir(path)
	if err := makeDir(parent); err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(path, privateMode), syncDir(parent))
}

// removeFiles durably deletes those of a directory's files that exist, in any order.
func removeFiles(dir string, names ...string) (err error) {
	for _, name := range names {
		err = errors.Join(err, ignoreMissing(os.Remove(filepath.Join(dir, name))))
	}
	return errors.Join(err, syncDir(dir))
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}

// sharedSync lets the callers that wait for the same directory share one sync.
type sharedSync struct {
	mu sync.Mutex
	// path and started describe the last sync that has succeeded.
	path    string
	started time.Time
}

// syncSince makes the changes durable that a directory has had before a time.
func (s *sharedSync) syncSince(path string, changed time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.path == path && s.started.After(changed) {
		return nil
	}

	started := time.Now()
	if err := syncDir(path); err != nil {
		return err
	}
	s.path, s.started = path, started
	return nil
}

func writeJSON(path string, value any) error {
	return replaceFile(path, func(output *bufio.Writer) error { return json.NewEncoder(output).Encode(value) })
}

// readJSON leaves value unchanged if the file is missing.
func readJSON(path string, value any) error { return ignoreMissing(layout.ReadJSON(path, value)) }

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// currentPath follows the renames of an open file. It prefers the path with which the file was opened, and also returns
// that path for a deleted file. The path of nil is empty.
func currentPath(file *os.File) string {
	if file == nil {
		return ""
	}

	opened, _ := file.Stat() // After an error, no path matches.
	resolved, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", file.Fd()))

	for _, path := range []string{file.Name(), resolved} {
		if found, err := os.Stat(path); err == nil && os.SameFile(found, opened) {
			return path
		}
	}
	return file.Name()
}

// hasSpace tries a write if only reserved blocks are left. Whether this process may use them depends on its user, its
// groups and its capabilities, and the filesystem keeps some of them for itself.
func hasSpace(dir string, disk syscall.Statfs_t) bool {
	if disk.Blocks == 0 || disk.Bavail > 0 {
		return true
	}

	probe, err := os.OpenFile(dir, os.O_WRONLY|unnamedFile, 0o600)
	if err != nil {
		return false
	}
	defer probe.Close()

	_, err = probe.Write(make([]byte, disk.Bsize))
	return err == nil
}

// deviceOf returns the filesystem of a path, or of its closest ancestor that exists.
func deviceOf(path string) uint64 {
	var info syscall.Stat_t
	for syscall.Stat(path, &info) != nil && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}
	return info.Dev
}
