// Package format recognises the databases that only Pebble 1 can open. It must not import Pebble 1.
package format

import (
	"errors"
	"io"
	"io/fs"
	"strconv"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"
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
