//go:build cgo && linux

package raft

import (
	"os"
	"sync/atomic"
	"syscall"
)

// markerWatch follows the marker in a raft's directory. Only its link count distinguishes a deletion from a rename.
type markerWatch struct {
	// link is a hard link to the marker, through which a restarted server finds a marker that was renamed.
	link string
	file atomic.Pointer[os.File]
}

// start watches the marker at a path. A marker on another filesystem than the log gets no link.
func (w *markerWatch) start(path string) error {
	file, err := os.Open(path)
	if w.replace(file); err != nil {
		return err
	}

	if info, err := file.Stat(); err == nil && !w.isLinkedTo(info) {
		os.Remove(w.link)
		os.Link(path, w.link)
	}
	return nil
}

// resume watches the marker after a restart, if it still exists. A marker that is gone may have been moved to another
// filesystem, so it does not count as deleted.
func (w *markerWatch) resume(path string) {
	for _, candidate := range []string{w.link, path} {
		file, _ := os.Open(candidate)
		if w.replace(file); !w.isDeleted(true) {
			return
		}
	}
	w.stop()
}

// isDeleted returns the assumption if no marker is watched.
func (w *markerWatch) isDeleted(assumption bool) bool {
	file := w.file.Load()
	if file == nil {
		return assumption
	}

	info, err := file.Stat()
	if err != nil {
		return false
	}

	links := info.Sys().(*syscall.Stat_t).Nlink
	return links == 0 || links == 1 && w.isLinkedTo(info)
}

func (w *markerWatch) isLinkedTo(marker os.FileInfo) bool {
	link, err := os.Stat(w.link)
	return err == nil && os.SameFile(link, marker)
}

func (w *markerWatch) stop() { w.replace(nil) }

func (w *markerWatch) replace(file *os.File) {
	if old := w.file.Swap(file); old != nil {
		old.Close()
	}
}
