//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"raftyard/tiglabs/raft/internal/agreement"
	"raftyard/tiglabs/raft/internal/oldlog"
)

const (
	// voteName is the file with the replica's storedVote.
	voteName = markerName + ".adoption"
	// fetchedPrefix starts the name of each file with old entries that the replica has fetched from a peer.
	fetchedPrefix = markerName + ".entries"
	// fenceName is an empty file that keeps tiglabs/raft from starting on outdated files, or on an empty log. That
	// library mistakes the name for that of its last segment, and then fails to open the segment.
	fenceName = "ffffffffffffffff-ffffffffffffffff.log.needs-raftyard-tiglabs-export"
)

var errOldLogDeleted = errors.New("the log files of tiglabs/raft were deleted")

// storedVote is a replica's durable part in an adoption.
type storedVote struct {
	agreement.Vote
	// HasEntries is false if the replica needs a snapshot to reach the end of the plan.
	HasEntries bool
	// IsBystander is set if the replica is not among the plan's voters, so that its vote does not count.
	IsBystander bool
}

// oldDir is a raft's directory, as the place of the log of tiglabs/raft. An adoption adds files, but changes none.
type oldDir string

func (d oldDir) path(name string) string { return filepath.Join(string(d), name) }

func (d oldDir) has(name string) bool {
	_, err := os.Stat(d.path(name))
	return d != "" && err == nil
}

func (d oldDir) vote() (vote storedVote, err error) {
	if d != "" {
		err = readJSON(d.path(voteName), &vote)
	}
	return vote, err
}

// history returns a log that contains end, which is the end of a plan whose entries the replica has stored.
func (d oldDir) history(end oldlog.Position) (*oldlog.Log, error) {
	log, err := oldlog.Open(string(d))
	if err == nil {
		log, err = d.complete(log, end)
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = errOldLogDeleted
	}
	return log, err
}

// complete adds the fetched entries to the directory's own log, unless that log contains end.
func (d oldDir) complete(log *oldlog.Log, end oldlog.Position) (*oldlog.Log, error) {
	if log.Contains(end) {
		return log, nil
	}

	log, err := log.Overlay(d.path(fetchedName(end)))
	if err == nil && !log.Contains(end) {
		return nil, errOldLogDeleted
	}
	return log, err
}

// fetchedName returns a separate name for the entries of each plan. A replica fetches those entries before it votes for
// the plan, and its previous vote needs its own entries until the new vote is durable.
func fetchedName(end oldlog.Position) string {
	return fmt.Sprintf("%s-%d-%d", fetchedPrefix, end.Index, end.Term)
}

// removeAdoption deletes the vote, and then the fetched entries.
func (d oldDir) removeAdoption() error {
	if d == "" {
		return nil
	}

	files, err := os.ReadDir(string(d))
	if err != nil {
		return err
	}

	names := []string{voteName}
	for _, file := range files {
		if strings.HasPrefix(file.Name(), fetchedPrefix) {
			names = append(names, file.Name())
		}
	}
	return d.remove(names...)
}

func (d oldDir) checkWritable() error {
	if err := syscall.Access(string(d), mayCreateFiles); err != nil {
		return fmt.Errorf("%w; make the directory writable", err)
	}

	var disk syscall.Statfs_t
	if err := syscall.Statfs(string(d), &disk); err == nil && !hasSpace(string(d), disk) {
		return fmt.Errorf("its disk is full (%w); free some space", syscall.ENOSPC)
	}
	return nil
}

func (d oldDir) fence() error {
	if d == "" || d.has(fenceName) {
		return nil
	}
	return os.WriteFile(d.path(fenceName), nil, 0o644)
}

// remove durably deletes those of the files that exist, in the given order.
func (d oldDir) remove(names ...string) error {
	for _, name := range names {
		if !d.has(name) {
			continue
		}
		if err := errors.Join(os.RemoveAll(d.path(name)), syncDir(string(d))); err != nil {
			return err
		}
	}
	return nil
}

// sync makes the old log durable, because tiglabs/raft may not have done so.
func (d oldDir) sync() error {
	paths, err := oldlog.Segments(string(d))
	for _, path := range append(paths, d.path(oldlog.MetaName)) {
		err = errors.Join(err, ignoreMissing(syncDir(path)))
	}
	return err
}
