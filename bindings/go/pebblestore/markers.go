package pebblestore

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/vfs"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A marker describes the fsynced part of a log or a manifest. It is stored as the name of an empty file.
type marker struct {
	file     string
	length   int64
	checksum uint32
}

func parseMarker(name string) (marker, bool) {
	file, numbers, _ := strings.Cut(name, "@")
	m := marker{file: file}
	_, err := fmt.Sscanf(numbers, "%d-%d", &m.length, &m.checksum)
	return m, err == nil
}

// A markerFS detects the loss of fsynced bytes. Pebble treats a short log or manifest as the result of a power failure,
// and would open with the later batches but without the lost batches.
//
// A marker may lag behind its file after a power failure, but must never be ahead of the file.
type markerFS struct {
	vfs.FS
	dir, markerDir string
	// markers maps the name of a file to its marker. Pebble never fsyncs or deletes one file from two goroutines.
	markers sync.Map
}

// openMarkerFS checks the database before Pebble changes any file.
func openMarkerFS(disk vfs.FS, dir string) (*markerFS, error) {
	f := &markerFS{FS: disk, dir: dir, markerDir: disk.PathJoin(dir, "synced")}
	manifest, err := f.findManifest()
	if err != nil {
		return nil, err
	}

	if err := createDirectory(disk, f.markerDir); err != nil {
		return nil, err
	}
	names, err := disk.List(f.markerDir)
	if err != nil {
		return nil, err
	}

	// Pebble starts a new manifest whenever it opens. If that manifest has no marker, a program without markers has
	// used the database, and may have deleted the marked files.
	areCurrent := slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, manifest+"@") })

	for _, name := range names {
		if m, isValid := parseMarker(name); isValid && areCurrent {
			f.markers.Store(m.file, m)
			err = f.verify(m)
		} else {
			err = disk.Remove(disk.PathJoin(f.markerDir, name))
		}
		if err != nil {
			return nil, err
		}
	}
	return f, syncDirectory(disk, f.markerDir)
}

// findManifest returns the name of the current manifest, or "" for a new database.
func (f *markerFS) findManifest() (string, error) {
	description, err := pebble.Peek(f.dir, f.FS)
	if err != nil {
		return "", err
	}
	names, err := f.List(f.dir)
	if err != nil {
		return "", err
	}

	switch hasLog := slices.ContainsFunc(names, isLog); {
	case !hasLog && slices.ContainsFunc(names, isTable):
		return "", corruptf("the database has tables but no log")
	case description.Exists:
		return f.PathBase(description.ManifestFilename), nil
	case hasLog:
		return "", corruptf("the file that names the current manifest is missing")
	}
	return "", nil
}

func (f *markerFS) verify(m marker) error {
	file, err := f.Open(f.PathJoin(f.dir, m.file))
	if err != nil {
		return err
	}
	defer file.Close()

	hash := crc32.New(castagnoli)
	length, err := io.Copy(hash, io.LimitReader(file, m.length))
	if err == nil && (length != m.length || hash.Sum32() != m.checksum) {
		return corruptf("%s no longer has the %d bytes that were fsynced", m.file, m.length)
	}
	return err
}

func (f *markerFS) Create(path string) (vfs.File, error) {
	file, err := f.FS.Create(path)
	if err != nil || !f.needsMarker(path) {
		return file, err
	}
	return &markedFile{File: file, disk: f, written: marker{file: f.PathBase(path)}}, nil
}

func (f *markerFS) Remove(path string) error {
	if err := f.unmark(path); err != nil {
		return err
	}
	return f.FS.Remove(path)
}

// needsMarker excludes the files of checkpoints, which are in other directories.
func (f *markerFS) needsMarker(path string) bool {
	name := f.PathBase(path)
	return (isLog(name) || strings.HasPrefix(name, "MANIFEST-")) && path == f.PathJoin(f.dir, name)
}

func (f *markerFS) mark(m marker) error {
	// The marker of a log may lag. Commits wait while Pebble switches logs, so a further fsync would delay them.
	if err := f.moveMarker(m); err != nil || isLog(m.file) {
		return err
	}

	// Pebble deletes logs and tables after it has fsynced the manifest, so this marker must not lag.
	return syncDirectory(f.FS, f.markerDir)
}

func (f *markerFS) moveMarker(m marker) error {
	if old, exists := f.markers.Swap(m.file, m); exists {
		// The loss of a marker is harmless, so it must not fail the fsync.
		if err := f.Rename(f.path(old.(marker)), f.path(m)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return f.createMarker(m)
}

func (f *markerFS) createMarker(m marker) error {
	// The name of the marked file must be durable first. Pebble ensures that before it writes to a log.
	if !isLog(m.file) {
		if err := syncDirectory(f.FS, f.dir); err != nil {
			return err
		}
	}

	file, err := f.FS.Create(f.path(m))
	if err != nil {
		return err
	}
	return file.Close()
}

func (f *markerFS) unmark(path string) error {
	if !f.needsMarker(path) {
		return nil
	}
	m, exists := f.markers.LoadAndDelete(f.PathBase(path))
	if !exists {
		return nil
	}

	if err := f.FS.Remove(f.path(m.(marker))); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return syncDirectory(f.FS, f.markerDir)
}

func (f *markerFS) path(m marker) string {
	return f.PathJoin(f.markerDir, fmt.Sprintf("%s@%d-%d", m.file, m.length, m.checksum))
}

func isLog(path string) bool {
	return strings.HasSuffix(path, ".log")
}

type markedFile struct {
	vfs.File
	disk    *markerFS
	written marker
}

// Write need not handle a short write, because Pebble never fsyncs the file after an error.
func (f *markedFile) Write(data []byte) (int, error) {
	f.written.length += int64(len(data))
	f.written.checksum = crc32.Update(f.written.checksum, castagnoli, data)
	return f.File.Write(data)
}

func (f *markedFile) Sync() error {
	return f.markAfter(f.File.Sync)
}

func (f *markedFile) SyncData() error {
	return f.markAfter(f.File.SyncData)
}

func (f *markedFile) markAfter(sync func() error) error {
	if err := sync(); err != nil {
		return err
	}
	return f.disk.mark(f.written)
}
