package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"syscall"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

// classify adds the kind to an error of Pebble, so that the cluster replaces a corrupt replica at once.
//
// Pebble returns a plain io.EOF for a truncated table. That error must never reach the reader of a snapshot, which
// would mistake it for the end of the data.
func classify(err error) error {
	if err == nil {
		return nil
	}

	isTruncated := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	switch {
	case pebble.IsCorruptionError(err), isTruncated, errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%w: %v", raftyard.ErrStoreCorrupt, err)
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return fmt.Errorf("%w: %v", raftyard.ErrStoreNoSpace, err)
	}
	return err
}
