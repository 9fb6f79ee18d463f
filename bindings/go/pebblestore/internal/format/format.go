// Package format has the checks of a directory that the store and its migration share. It must not import Pebble 1.
package format

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"raftyard"
)

// In later formats, Pebble 1 keeps this text in the file CURRENT.
const unusedCurrent = "MANIFEST-000000\n"

// IsOld reports whether dir has a database in a format before [pebble.FormatMinSupported].
func IsOld(disk vfs.FS, dir string) (bool, error) {
	marker, err := atomicfs.ReadMarker(disk, dir, "format-version")
	if err != nil {
		return false, err
	}
	if marker != "" {
		version, err := strconv.ParseUint(marker, 10, 64)
		return err == nil && pebble.FormatMajorVersion(version) < pebble.FormatMinSupported, err
	}

	// The first format has no marker. A database in a later format may have lost its marker.
	file, err := disk.Open(disk.PathJoin(dir, "CURRENT"))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer file.Close()

	current, err := io.ReadAll(io.LimitReader(file, int64(len(unusedCurrent))))
	return err == nil && string(current) != unusedCurrent, err
}

// CheckLog fails if the names of a database's files show that it has lost its log. Pebble would open such a database
// without the batches of that log, and create a new log.
func CheckLog(names []string) error {
	has := func(suffix string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, suffix) })
	}

	if has(".sst") && !has(".log") {
		return fmt.Errorf("%w: the database has tables but no log", raftyard.ErrStoreCorrupt)
	}
	return nil
}
