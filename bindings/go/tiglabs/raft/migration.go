package raft

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// DirReport is the result of CheckLogs or ExportLogs for one directory.
type DirReport struct {
	Dir string
	// Summary describes the directory, unless Err is set.
	Summary string
	Err     error
}

// ExportConfig has the arguments of ExportLogs.
type ExportConfig struct {
	// DataDir is that of a stopped server, or its RAFTYARD_DATA_DIR.
	DataDir string
	// Search lists the directories below which the application may have renamed the directory of a raft.
	Search []string
	// DryRun reads every log, but changes nothing.
	DryRun bool
	// SkipFailed exports the other rafts although some have failed. You must then replace the failed replicas.
	SkipFailed bool
}

// CheckLogs is a dry run of Config.AdoptLogs. It reads every log of tiglabs/raft below the given directories, and
// changes nothing. It returns an error if any log could not be adopted, or if there is no log.
func CheckLogs(roots []string, report func(DirReport)) error { return checkLogs(roots, report) }

// ExportLogs writes the log of each raft of a stopped server to the raft's directory, in the format of tiglabs/raft,
// and moves the server's own files aside. If any raft fails, it changes nothing. Repeat it after an interruption.
func ExportLogs(config ExportConfig, report func(DirReport)) error { return exportLogs(config, report) }

// tally counts the reports that it forwards.
type tally struct {
	report        func(DirReport)
	total, failed int
}

func (t *tally) add(dir, summary string, err error) {
	t.total++
	if err != nil {
		t.failed++
		summary = ""
	}
	t.report(DirReport{dir, summary, err})
}

// find returns the directories below the roots that have a matching file. It follows links, and reports the
// directories that it cannot read.
func (t *tally) find(roots []string, matches func(name string) bool) (dirs []string) {
	seen := map[string]bool{}

	var visit func(dir string)
	visit = func(dir string) {
		resolved := realPath(dir)
		if seen[resolved] || filepath.Base(dir) == "lost+found" {
			return
		}
		seen[resolved] = true

		files, err := os.ReadDir(dir)
		if err != nil {
			t.add(dir, "", fmt.Errorf("%w; pass directories that you can read", err))
		}

		hasMatch := false
		for _, file := range files {
			hasMatch = hasMatch || matches(file.Name())
			if path := filepath.Join(dir, file.Name()); file.IsDir() || file.Type() == fs.ModeSymlink && isDir(path) {
				visit(path)
			}
		}
		if hasMatch {
			dirs = append(dirs, dir)
		}
	}

	for _, root := range roots {
		visit(root)
	}
	return dirs
}

// realPath resolves a path as far as possible, so that two names of one directory are equal.
func realPath(path string) string {
	if absolute, err := filepath.Abs(path); err == nil {
		path = absolute
	}
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		path = resolved
	}
	return path
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}
