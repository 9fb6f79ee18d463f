// Package migrate converts a database of the pebbledb example of release 0.1.4, whose format Pebble 2 cannot open.
// The stores of later releases need no conversion. The package is separate so that other programs do not link Pebble 1.
package migrate

import (
	"errors"
	"fmt"
	"io/fs"

	oldpebble "github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/v2/vfs"
	oldvfs "github.com/cockroachdb/pebble/vfs"

	"raftyard"
	"raftyard/pebblestore/internal/format"
)

// Upgrade converts the store in dir, which is the subdirectory "data" of a node. Call it before you open the store. It
// does nothing if the store does not exist or needs no conversion, and it can be repeated after a crash. The error wraps
// [raftyard.ErrStoreCorrupt] if the store has lost its log or the name of its manifest.
func Upgrade(dir string) error {
	if err := upgrade(dir); err != nil {
		return fmt.Errorf("cannot upgrade the database in %s: %w", dir, err)
	}
	return nil
}

func upgrade(dir string) error {
	isOld, err := format.IsOld(vfs.Default, dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil || !isOld {
		return err
	}

	if err := checkFiles(dir); err != nil {
		return err
	}

	// A compaction of Pebble 1 can drop the pairs of a corrupt block. The store rewrites the old tables instead.
	options := &oldpebble.Options{
		FormatMajorVersion:          oldpebble.FormatFlushableIngest,
		DisableAutomaticCompactions: true,
		ErrorIfNotExists:            true,
	}
	db, err := oldpebble.Open(dir, options)
	if err != nil {
		return err
	}
	return db.Close()
}

// checkFiles finds the losses that Pebble 1 would hide by creating new files.
func checkFiles(dir string) error {
	names, err := vfs.Default.List(dir)
	if err != nil {
		return err
	}
	if err := format.CheckLog(names); err != nil {
		return err
	}

	description, err := oldpebble.Peek(dir, oldvfs.Default)
	if err == nil && !description.Exists {
		return fmt.Errorf("%w: the file that names the current manifest is missing", raftyard.ErrStoreCorrupt)
	}
	return err
}
