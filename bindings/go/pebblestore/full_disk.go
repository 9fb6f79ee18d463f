package pebblestore

import (
	"bytes"
	"time"

	"github.com/cockroachdb/pebble/vfs"
)

// The pause before a failed write or a failed background task is repeated.
const retryPause = 100 * time.Millisecond

// A fullDiskFS makes writes wait while the disk is full, because Pebble ends the process if it cannot write its log or
// its manifest. The writes of tables fail instead, so that Pebble deletes their partial output and tries again. A
// shortage of descriptors or memory delays the same calls, and the opening of a directory for its fsync.
//
// A failed fsync is never repeated, because the kernel may have discarded the data.
type fullDiskFS struct {
	vfs.FS
	// A goroutine that waits on isFull receives a value at the next failed write.
	isFull  chan struct{}
	warning warning
}

func newFullDiskFS(disk vfs.FS) *fullDiskFS {
	return &fullDiskFS{FS: disk, isFull: make(chan struct{})}
}

func (f *fullDiskFS) Create(path string) (vfs.File, error) {
	if isTable(path) {
		return f.FS.Create(path)
	}

	file := &waitingFile{disk: f}
	err := f.retry(func() (err error) {
		file.File, err = f.FS.Create(path)
		return err
	})
	if err != nil {
		return nil, err
	}
	return file, nil
}

func (f *fullDiskFS) OpenDir(path string) (dir vfs.File, err error) {
	err = f.retry(func() (err error) {
		dir, err = f.FS.OpenDir(path)
		return err
	})
	return dir, err
}

func (f *fullDiskFS) Rename(from, to string) error {
	return f.retry(func() error { return f.FS.Rename(from, to) })
}

func (f *fullDiskFS) retry(operation func() error) error {
	for {
		err := operation()
		if isShortage(err) {
			f.warning.log("the store waits for a file descriptor or for memory; raise the limit of the process", err)
		} else if !f.report(err) {
			return err
		}
		time.Sleep(retryPause)
	}
}

// report returns whether err means that the disk is full.
func (f *fullDiskFS) report(err error) bool {
	if !isDiskFull(err) {
		return false
	}

	f.warning.log("the store's disk is full; its writes resume when you free some space", err)
	select {
	case f.isFull <- struct{}{}:
	default:
	}
	return true
}

type waitingFile struct {
	vfs.File
	disk *fullDiskFS
	// A vfs.File may overwrite the bytes that it receives, so each attempt gets a copy.
	attempt bytes.Buffer
}

func (f *waitingFile) Write(data []byte) (written int, err error) {
	err = f.disk.retry(func() error {
		f.attempt.Reset()
		f.attempt.Write(data[written:])

		count, err := f.File.Write(f.attempt.Bytes())
		written += count
		return err
	})
	return written, err
}
