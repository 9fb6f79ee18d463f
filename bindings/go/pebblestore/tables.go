package pebblestore

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/vfs"
)

// A block ends with its kind of compression and its checksum.
const (
	checksumBytes     = 4
	blockTrailerBytes = 1 + checksumBytes
)

// A tableFS verifies each block that Pebble reads, and records the failures that an iterator could lose.
type tableFS struct {
	vfs.FS
	faults faults
	pacer  pacer
	// Pebble repeats a failed background task at once. mustPause delays the next table that is opened or created.
	mustPause atomic.Bool
	// lastNumber is the highest number of any log or table. Pebble takes both kinds of number from one sequence.
	lastNumber atomic.Uint64
}

func (f *tableFS) Create(path string) (vfs.File, error) {
	if isTable(path) {
		f.pause()
	}

	f.noteNumber(path)
	return f.FS.Create(path)
}

func (f *tableFS) Link(from, to string) error {
	f.noteNumber(to)
	return f.FS.Link(from, to)
}

func (f *tableFS) Open(path string, options ...vfs.OpenOption) (vfs.File, error) {
	if !isTable(path) {
		return f.FS.Open(path, options...)
	}

	f.pause()
	file, err := f.FS.Open(path, options...)
	if failure := classifyRead(err); isCorrupt(failure) {
		// Pebble would end the process for the original error of a missing table.
		err = f.faults.report(block{table: path}, failure)
	}

	isForCompaction := slices.Contains(options, vfs.SequentialReadsOption)
	if err != nil && isForCompaction {
		return unopenedFile{err: err}, nil
	} else if err != nil {
		return nil, err
	}

	table := &tableFile{File: file, path: path, faults: &f.faults, isForCompaction: isForCompaction}
	if isForCompaction {
		return compactionInput{table, f.faults.epoch.Load(), &f.pacer}, nil
	}
	return table, nil
}

func (f *tableFS) Remove(path string) error {
	f.faults.forget(path)
	return f.FS.Remove(path)
}

func (f *tableFS) pause() {
	if f.mustPause.Swap(false) {
		time.Sleep(retryPause)
	}
}

func (f *tableFS) noteNumber(path string) {
	number := uint64(f.number(path))
	for last := f.lastNumber.Load(); last < number; last = f.lastNumber.Load() {
		f.lastNumber.CompareAndSwap(last, number)
	}
}

// number returns 0 for a file that is neither a log nor a table.
func (f *tableFS) number(path string) pebble.FileNum {
	digits, _, _ := strings.Cut(f.PathBase(path), ".")
	number, _ := strconv.ParseUint(digits, 10, 64)
	return pebble.FileNum(number)
}

func isTable(path string) bool {
	return strings.HasSuffix(path, ".sst")
}

type tableFile struct {
	vfs.File
	path            string
	faults          *faults
	isForCompaction bool
}

// ReadAt relies on Pebble reading either exactly one block or the table's footer.
func (f *tableFile) ReadAt(data []byte, offset int64) (int, error) {
	b := block{f.path, offset, len(data)}
	if known := f.faults.interceptor(b); known != nil {
		if known.isEmptied.Load() {
			return copy(data, emptyBlock(len(data))), nil
		}
		return 0, f.faults.reportFor(f.isForCompaction, b, known.err)
	}

	count, err := f.File.ReadAt(data, offset)
	if err == nil && !isIntact(data) && !f.endsAt(offset+int64(count)) {
		err = corruptf("the block has a wrong checksum")
	}
	if err == nil {
		return count, nil
	}

	err = fmt.Errorf("cannot read %s at offset %d: %w", f.path, offset, classifyRead(err))
	return count, f.faults.reportFor(f.isForCompaction, b, err)
}

func (f *tableFile) endsAt(offset int64) bool {
	info, err := f.Stat()
	return err != nil || info.Size() == offset
}

func isIntact(block []byte) bool {
	end := len(block) - checksumBytes
	return end > 0 && binary.LittleEndian.Uint32(block[end:]) == blockChecksum(block[:end])
}

// blockChecksum is the masked CRC-32C of LevelDB's table format.
func blockChecksum(data []byte) uint32 {
	return bits.RotateLeft32(crc32.Checksum(data, castagnoli), 17) + 0xa282ead8
}
