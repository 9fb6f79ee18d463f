//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"raftyard"
	"raftyard/tiglabs/raft/internal/oldlog"
)

// export takes a stopped server back to tiglabs/raft. It writes the drafts of all rafts before it hands over any
// directory, and retires the server's logs last.
type export struct {
	config  ExportConfig
	server  stoppedServer
	results tally
	// logs stay open, so that the server cannot start.
	logs     []*raftyard.StoredLog
	unusable []string
	// moved maps the token of each marker that a search has found to its directory.
	moved map[uint64]oldDir
	ready []oldDir
}

func exportLogs(config ExportConfig, report func(DirReport)) error {
	e := &export{config: config, results: tally{report: report}}
	defer e.close()

	if err := e.prepare(); err != nil || config.DryRun {
		return err
	}
	for _, step := range e.steps() {
		if err := step(); err != nil {
			return fmt.Errorf("the export is incomplete: %w; fix that, and repeat the command", err)
		}
	}
	return nil
}

// prepare leaves no draft if it fails.
func (e *export) prepare() (err error) {
	if e.server, err = findServer(e.config.DataDir, e.config.Search); err != nil {
		return err
	}

	e.moved = map[uint64]oldDir{}
	isMarker := func(name string) bool { return name == markerName || name == exportedName }
	for _, dir := range e.results.find(e.config.Search, isMarker) {
		token, _ := oldDir(dir).token() // The marker may belong to another server.
		e.moved[token] = oldDir(dir)
	}

	for _, home := range e.server.homes() {
		if err := e.prepareHome(home); isAny(err, raftyard.ErrInUse) {
			return errors.Join(err, e.discard(e.ready...))
		} else if err != nil {
			e.unusable = append(e.unusable, home)
			e.results.add(home, "", fmt.Errorf("%w; mount or repair its disk", err))
		}
	}

	if e.results.failed > 0 && !e.config.SkipFailed {
		err = fmt.Errorf("%d of %d directories have failed, so nothing was changed; fix them, or pass --skip-failed and "+
			"replace their replicas", e.results.failed, e.results.total)
		return errors.Join(err, e.discard(e.ready...))
	}
	if e.results.total == 0 {
		e.results.add(e.server.dataDir, "has no raft left to export", nil)
	}
	return nil
}

func (e *export) prepareHome(home string) error {
	log, err := raftyard.OpenStoredLog(filepath.Join(home, "log"))
	if err != nil {
		return err
	}
	e.logs = append(e.logs, log)

	journal, err := readJournal(filepath.Join(home, "rafts"), registrySuffixes...)
	if err != nil {
		return ignoreMissing(err)
	}

	for _, id := range journal.ids(recordSuffix) {
		var stored record
		if err := journal.get(recordName(id, recordSuffix), &stored); err != nil {
			e.results.add(home, "", err)
		} else if stored.Token != 0 {
			tail := &tailFile{path: filepath.Join(journal.dir, fmt.Sprint(id, ".tail"))}
			e.prepareRaft(home, stored, exportSource{id: id, log: log, tail: tail})
		}
	}
	return nil
}

func (e *export) prepareRaft(home string, stored record, source exportSource) {
	if stored.Dir == "" {
		e.results.add(home, fmt.Sprintf("raft %d: skipped, because a MemoryStorage has no files", source.id), nil)
		return
	}

	var summary string
	dir, err := e.locate(stored)
	switch {
	case err != nil:
	case dir != "":
		source.dir = dir
		stored.Dir = string(dir)
		if err = checkNotCopy(home, source); err == nil {
			summary, err = e.draft(source)
		}
	case oldDir(stored.Dir).has(oldlog.MetaName):
		summary = "already exported"
	default:
		summary = "skipped, because its directory was deleted"
		err = checkDeleted(filepath.Join(home, "rafts", fmt.Sprint(source.id, ".link")), stored)
	}

	if err != nil {
		err = fmt.Errorf("raft %d: %w", source.id, err)
	}
	e.results.add(stored.Dir, fmt.Sprintf("raft %d: %s", source.id, summary), err)
}

// checkNotCopy fails if the marker names another home that still has the raft. A copy has the same tokens as its
// original, but lacks the later writes.
func checkNotCopy(home string, source exportSource) error {
	var marker, other record
	if err := readJSON(source.dir.path(markerName), &marker); err != nil {
		return err
	}
	if marker.Home == "" || isSameDir(home, marker.Home) {
		return nil
	}

	// The home may have been moved, and its old place may be unreadable.
	journal, _ := readJournal(filepath.Join(marker.Home, "rafts"), registrySuffixes...)
	journal.get(recordName(source.id, recordSuffix), &other)
	if other.Token == marker.Token {
		return fmt.Errorf("it last ran with the log in %s, so %s is a copy; export the original", marker.Home, home)
	}
	return nil
}

func isSameDir(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}

// checkDeleted fails if a directory that was not found may still exist. The link is a hard link to its marker, unless
// the directory was on another filesystem than its log.
func checkDeleted(link string, stored record) error {
	var marker syscall.Stat_t
	hasLink := syscall.Stat(link, &marker) == nil

	switch {
	case hasLink && marker.Nlink > 1:
		return errors.New("its directory was moved; pass the new place too")
	case !hasLink && deviceOf(stored.Dir) != stored.Device:
		return errors.New("its disk is missing; mount it, or pass the directory's new place")
	}
	return nil
}

// locate returns the directory that has the raft's marker, or "".
func (e *export) locate(stored record) (oldDir, error) {
	if token, err := oldDir(stored.Dir).token(); err != nil || token == stored.Token {
		return oldDir(stored.Dir), err
	}
	if dir, ok := e.moved[stored.Token]; ok || oldDir(stored.Dir).has(oldlog.MetaName) {
		return dir, nil
	}

	// Applications rename the directory or its parent to keep a backup.
	parent := filepath.Dir(stored.Dir)
	for _, dir := range append(children(parent, ""), children(filepath.Dir(parent), filepath.Base(stored.Dir))...) {
		if token, _ := dir.token(); token == stored.Token {
			return dir, nil
		}
	}
	return "", nil
}

// children returns the path dir/CHILD/suffix for each subdirectory that it can list.
func children(dir, suffix string) (paths []oldDir) {
	files, _ := os.ReadDir(dir)
	for _, file := range files {
		if file.IsDir() {
			paths = append(paths, oldDir(filepath.Join(dir, file.Name(), suffix)))
		}
	}
	return paths
}

func (e *export) draft(source exportSource) (summary string, err error) {
	switch dir := source.dir; {
	case dir.isBeingExported():
		summary = "its interrupted export continues"
	case e.config.DryRun:
		if err = dir.checkWritable(); err == nil {
			summary, err = source.write(func(string, []byte) error { return nil })
		}
	default:
		if err = dir.startDraft(); err == nil {
			summary, err = source.write(dir.addToDraft)
		}
	}

	if err != nil {
		return "", errors.Join(err, e.discard(source.dir))
	}
	e.ready = append(e.ready, source.dir)
	return summary, nil
}

func (e *export) discard(dirs ...oldDir) (err error) {
	for _, dir := range dirs {
		if !e.config.DryRun {
			err = errors.Join(err, dir.remove(draftName))
		}
	}
	return err
}

// steps returns the changes that follow prepare. A new export can continue after any of them.
func (e *export) steps() (steps []func() error) {
	for _, dir := range e.ready {
		steps = append(steps, dir.exportSteps()...)
	}

	report := func(dir string) { e.results.add(dir, "has Raftyard's former files; delete it once the rafts run", nil) }
	return append(steps, func() error { return e.server.retire(e.unusable, report) })
}

func (e *export) close() {
	for _, log := range e.logs {
		log.Close()
	}
}
