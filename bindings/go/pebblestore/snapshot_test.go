package pebblestore

import (
	"fmt"
	"io"
	"runtime"
	"sync"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/vfs"
)

func TestALargeSnapshotFillsTheCacheFromOneThread(t *testing.T) {
	disk := &threadCountingDisk{FS: vfs.NewMem(), threads: map[int]bool{}}
	s := newStore(t, disk, withoutCompactions)
	fill(s, 0, largePairs, noise)
	check(s.db.Flush())

	reader := must(s.Snapshot(everything)).Reader.(io.ReadCloser)
	defer reader.Close()
	must(io.CopyN(io.Discard, reader, smallSnapshotBytesMax+1))
	disk.takeCount()

	for range 3 {
		done := make(chan int64)
		go func() {
			// The thread exits with this goroutine, so each caller has another thread.
			runtime.LockOSThread()
			done <- must(io.CopyN(io.Discard, reader, 4*valueBytes))
		}()
		<-done
	}
	expect(t, fmt.Sprint(disk.takeCount()), "1")
}

// A threadCountingDisk counts the threads that read values.
type threadCountingDisk struct {
	vfs.FS
	mutex   sync.Mutex
	threads map[int]bool
}

func (d *threadCountingDisk) Open(path string, options ...vfs.OpenOption) (vfs.File, error) {
	file, err := d.FS.Open(path, options...)
	return threadCountingFile{file, d}, err
}

func (d *threadCountingDisk) takeCount() int {
	d.mutex.Lock()
	defer d.mutex.Unlock()

	count := len(d.threads)
	clear(d.threads)
	return count
}

type threadCountingFile struct {
	vfs.File
	disk *threadCountingDisk
}

func (f threadCountingFile) ReadAt(data []byte, offset int64) (int, error) {
	f.disk.mutex.Lock()
	defer f.disk.mutex.Unlock()

	if len(data) > valueBytes {
		f.disk.threads[syscall.Gettid()] = true
	}
	return f.File.ReadAt(data, offset)
}
