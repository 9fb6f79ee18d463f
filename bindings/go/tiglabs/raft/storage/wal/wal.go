// Package wal ties the log of a raft to a directory. The directory contains only a marker file. Deleting it after
// RemoveRaft deletes the raft's entries from the log that the rafts on the directory's disk share.
package wal

import (
	"errors"
	"os"
	"path/filepath"

	"raftyard/tiglabs/raft/internal/handle"
)

// The defaults of Config.
const (
	DefaultFileCacheCapacity = 2
	DefaultFileSize          = 32 << 20
	DefaultSync              = true
)

// Config exists for compatibility. The log is fsynced whatever its values are.
type Config struct {
	FileCacheCapacity, FileSize int
	Sync                        bool
	// TruncateFirstDummy is not supported, and must be false.
	TruncateFirstDummy bool
}

// Storage is the directory of one raft.
type Storage struct {
	handle.Log
	dir string
}

// NewStorage creates dir if it is missing, with the mode 0700. The config may be nil.
func NewStorage(dir string, config *Config) (*Storage, error) {
	if config != nil && config.TruncateFirstDummy {
		return nil, errors.New("wal: TruncateFirstDummy is not supported; submit the initial data as commands")
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	absolute, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	return &Storage{dir: absolute}, nil
}

// Dir returns the absolute path of the directory.
func (s *Storage) Dir() string { return s.dir }
