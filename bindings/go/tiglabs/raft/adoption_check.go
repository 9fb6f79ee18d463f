//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"path/filepath"

	"raftyard/tiglabs/raft/internal/oldlog"
)

func checkLogs(roots []string, report func(DirReport)) error {
	results := tally{report: report}
	isLog := func(name string) bool { return oldlog.IsSegment(name) || name == fenceName }
	for _, dir := range results.find(roots, isLog) {
		// An interrupted export leaves these directories. They are not rafts, and their files may be incomplete.
		if name := filepath.Base(dir); name == draftName || name == stagedName {
			continue
		}

		summary, err := checkOldDir(oldDir(dir))
		results.add(dir, summary, err)
	}

	switch {
	case results.failed > 0:
		return fmt.Errorf("%d of %d directories would fail", results.failed, results.total)
	case results.total == 0:
		return errors.New("no log of tiglabs/raft was found; pass the directories of wal.NewStorage, or their parents")
	}
	return nil
}

func checkOldDir(dir oldDir) (summary string, err error) {
	if err := dir.checkNoExport(); err != nil {
		return "", err
	}
	if dir.has(markerName) && dir.has(fenceName) {
		return "already belongs to Raftyard", nil
	}

	log, err := oldlog.Open(string(dir))
	if err != nil {
		return "", fmt.Errorf("%w; %s", err, replaceReplica)
	}
	return describeLog(log.State, log.Last().Index), dir.checkWritable()
}

func describeLog(state oldlog.State, last uint64) string {
	return fmt.Sprintf("%d entries after index %d, commit index %d", last-state.Base.Index, state.Base.Index, state.Commit)
}
