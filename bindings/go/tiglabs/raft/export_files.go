//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"raftyard/tiglabs/raft/internal/oldlog"
)

// An export takes a raft's directory through these names. At most one of the libraries can open it at any time.
const (
	// draftName is a directory with new files that may be incomplete. Raftyard can still run the raft.
	draftName = markerName + ".export.tmp"
	// stagedName is the complete draft, whose files are replacing those of the raft's directory.
	stagedName = markerName + ".export"
	// exportedName is the marker, once all files are in place. They must never be replaced again.
	exportedName = markerName + ".exported"
)

func (d oldDir) isBeingExported() bool { return d.has(stagedName) || d.has(exportedName) }

func (d oldDir) checkNoExport() error {
	if d.isBeingExported() {
		return fmt.Errorf("the export of %s was interrupted; repeat raftyard-tiglabs export", d)
	}
	return nil
}

// token returns 0 unless the directory belongs to Raftyard, or its export is incomplete.
func (d oldDir) token() (uint64, error) {
	var marker struct{ Token uint64 }
	err := errors.Join(readJSON(d.path(markerName), &marker), readJSON(d.path(exportedName), &marker))
	return marker.Token, err
}

func (d oldDir) startDraft() error {
	return errors.Join(d.remove(draftName), os.Mkdir(d.path(draftName), privateMode))
}

func (d oldDir) addToDraft(name string, data []byte) error {
	file, err := os.OpenFile(filepath.Join(d.path(draftName), name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(data)

	// The operator may be root while the application is not. The application has created the marker.
	var owner syscall.Stat_t
	if err == nil && syscall.Stat(d.path(markerName), &owner) == nil && int(owner.Uid) != os.Geteuid() {
		err = file.Chown(int(owner.Uid), int(owner.Gid))
	}
	return errors.Join(err, file.Sync(), file.Close())
}

// exportSteps returns the remaining steps that hand a directory with a complete draft to tiglabs/raft.
func (d oldDir) exportSteps() (steps []func() error) {
	if !d.isBeingExported() {
		steps = append(steps, d.stageDraft)
	}
	if !d.has(exportedName) {
		steps = append(steps, d.removeOldLog, d.linkStaged, func() error { return d.rename(markerName, exportedName) })
	}

	return append(steps,
		d.removeAdoption,
		func() error { return d.remove(stagedName, abandonedName, fenceName) },
		func() error { return d.remove(exportedName) },
	)
}

func (d oldDir) stageDraft() error {
	if err := errors.Join(d.fence(), syncDir(d.path(draftName))); err != nil {
		return err
	}
	return d.rename(draftName, stagedName)
}

func (d oldDir) removeOldLog() error {
	paths, err := oldlog.Segments(string(d))
	for _, path := range append(paths, d.path(oldlog.MetaName)) {
		err = errors.Join(err, ignoreMissing(os.Remove(path)))
	}
	return err
}

// linkStaged keeps the staged files, so that a repeated export can start from removeOldLog again.
func (d oldDir) linkStaged() error {
	files, err := os.ReadDir(d.path(stagedName))
	for _, file := range files {
		err = errors.Join(err, os.Link(filepath.Join(d.path(stagedName), file.Name()), d.path(file.Name())))
	}
	return errors.Join(err, syncDir(string(d)))
}

func (d oldDir) rename(from, to string) error {
	return moveDurably(d.path(from), d.path(to))
}
