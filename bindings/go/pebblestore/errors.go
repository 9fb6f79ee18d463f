package pebblestore

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble"

	"raftyard"
)

// PairBytesMax is the maximum size of a key and its value together.
const PairBytesMax = 64 << 20

// These errors fail the request, even if your function ignores them.
var (
	ErrOutsidePartition = errors.New("the key is outside the request's partition; check it with Range.Contains first")
	ErrTooLarge         = fmt.Errorf("a key and its value can have at most %d bytes; split the value", PairBytesMax)
)

// errBeyondPartition is the error of the request. The text of ErrOutsidePartition must not change, because a command
// may have stored it on another replica.
var errBeyondPartition = fmt.Errorf("%w, or keep related keys in one unit with Options.UnitLength", ErrOutsidePartition)

var errPartitionFull = fmt.Errorf("%w, and accepts only deletions; delete data, enlarge the volumes, or add nodes",
	raftyard.ErrStorePartitionFull)

// classify adds the kind to an error of Pebble, so that the cluster replaces a corrupt replica at once.
//
// Pebble returns a plain io.EOF for a truncated table. That error must never reach the reader of a snapshot, which
// would mistake it for the end of the data.
func classify(err error) error {
	if err == nil || errors.As(err, new(raftyard.StoreErrorKind)) {
		return err
	}

	isTruncated := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	switch {
	case pebble.IsCorruptionError(err), isTruncated, errors.Is(err, fs.ErrNotExist):
		return corruptf("%v", err)
	case isDiskFull(err):
		return fmt.Errorf("%w: %v", raftyard.ErrStoreNoSpace, err)
	}
	return err
}

// classifyRead classifies the error of reading a table. An unreadable sector loses data as a flipped bit does.
func classifyRead(err error) error {
	if errors.Is(err, syscall.EIO) {
		return corruptf("%v", err)
	}
	return classify(err)
}

// isLocalFailure reports whether an error of the application can depend on this node, so that the other replicas may
// not get it.
func isLocalFailure(err error) bool {
	return isCorrupt(err) || errors.Is(err, raftyard.ErrStoreNoSpace) || errors.Is(err, raftyard.ErrStoreClosing) ||
		errors.As(err, new(syscall.Errno)) || errors.As(err, new(*fs.PathError))
}

// inspectable replaces an error of the application with its text if its methods panic, as those of a nil pointer do.
// A later panic would stop all replicas on the same command.
func inspectable(err error) (result error) {
	defer func() {
		if recover() != nil {
			result = fmt.Errorf("%T: %v", err, err)
		}
	}()

	_ = isLocalFailure(err)
	return err
}

func corruptf(format string, arguments ...any) error {
	return fmt.Errorf("%w: %s", raftyard.ErrStoreCorrupt, fmt.Sprintf(format, arguments...))
}

func isCorrupt(err error) bool {
	return errors.Is(err, raftyard.ErrStoreCorrupt)
}

func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// isShortage reports whether the process or the host has run out of descriptors or memory.
func isShortage(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) || errors.Is(err, syscall.ENOMEM)
}

func explainOpenError(dir string, err error) error {
	switch err = classify(err); {
	case errors.Is(err, syscall.EAGAIN):
		err = errors.New("another process uses it; stop that process, or choose another directory")
	case isCorrupt(err):
		err = fmt.Errorf("%w; if other nodes have the data, empty this directory and keep the node's log", err)
	}
	return fmt.Errorf("cannot open the database in %s: %w", dir, err)
}

// classifyRecovery classifies an error of Pebble's recovery. Pebble has no kind for an invalid manifest or for a table
// of the wrong size, so every error that does not come from the filesystem counts as corruption.
func classifyRecovery(err error) error {
	if errors.As(err, new(syscall.Errno)) || isCorrupt(err) {
		return err
	}
	return corruptf("%s", strings.Join(strings.Fields(err.Error()), " "))
}
