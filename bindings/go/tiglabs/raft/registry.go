//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/logger"
)

const (
	// markerName is the file in a raft's directory. It is a copy of the raft's record.
	markerName = layout.MarkerName
	// sweepGrace is how long after startup a directory may be missing, in case the application has only moved it.
	sweepGrace = 24 * time.Hour
	// unrecordedReplica is assumed as the last replica id of a deleted raft that the ledger does not know.
	unrecordedReplica = 4096
	// markerWritesMax is the maximum number of markers that a log writes concurrently.
	markerWritesMax = 32

	// The suffixes of a raft's record and of its knownLogs in the journal of a log.
	recordSuffix = ".json"
	logsSuffix   = ".logs"
)

var registrySuffixes = []string{recordSuffix, logsSuffix}

// record is stored in rafts/journal in the home of a log.
type record struct {
	// Token identifies one log of the raft. It is 0 after that log was deleted.
	Token uint64
	// Dir is empty for a MemoryStorage.
	Dir    string
	Device uint64
	// WasDeleted is set if this node has had an earlier log with the same id.
	WasDeleted bool
	// Log is the id of the shared log, or 0 for a plain log. Home is its last known path.
	Log  uint64
	Home string
}

// registry links each log to the application's directory, and deletes a log whose directory the application has
// deleted. It must never mistake a renamed directory or an unmounted disk for a deletion.
type registry struct {
	ctx     context.Context
	disk    *disk
	dir     string
	journal *recordJournal
	started time.Time
	// slots maps an id to its *slot.
	slots sync.Map

	parents sharedSync
	// markerWrites is a semaphore. Each write blocks a thread.
	markerWrites chan struct{}
}

// slot is the stored state of one raft. Only the holder of its lock may use it, or open and close the group.
type slot struct {
	lock    chan struct{}
	group   raftyard.Group
	journal *recordJournal
	tail    tailFile
	disk    *disk
	marker  markerWatch
	// wasFound is set if the log had the group when it opened.
	wasFound bool
	// isDeleting may be read without the lock.
	isDeleting atomic.Bool
	record
}

func openRegistry(d *disk) (*registry, error) {
	g := &registry{ctx: d.ctx, disk: d, dir: filepath.Join(d.home, "rafts"), started: time.Now()}
	g.markerWrites = make(chan struct{}, markerWritesMax)
	if err := ownDir(g.dir); err != nil {
		return nil, err
	}

	var err error
	if g.journal, err = openJournal(g.dir, registrySuffixes...); err != nil {
		return nil, err
	}
	g.journal.linger = d.host.linger

	// An unreadable record is reported when its raft is used.
	eachRecord(g.journal, recordSuffix, func(id uint64, stored record) {
		if stored.Token == 0 {
			d.host.ledger.assume(id, ledgerEntry{Highest: unrecordedReplica})
		}
	})

	groups, err := d.node.Groups(d.ctx)
	if len(groups) > 0 && len(g.journal.ids(recordSuffix)) == 0 {
		// The replicas have lost their bindings too, so they must not vote.
		return nil, fmt.Errorf("%s has lost its records: %w", g.journal.path(), errCorruptJournal)
	}

	for _, status := range groups {
		d.host.ledger.assume(status.Group, ledgerEntry{Log: d.id})

		s := g.slot(status.Group)
		s.wasFound = true
		if err := s.load(); err != nil {
			logger.Error("raft %d: %v", status.Group, err)
		} else if s.Dir != "" {
			s.marker.resume(filepath.Join(s.Dir, markerName))
		}
	}
	return g, err
}

func (g *registry) slot(id uint64) *slot {
	path := filepath.Join(g.dir, fmt.Sprint(id))
	s, _ := g.slots.LoadOrStore(id, &slot{
		lock: make(chan struct{}, 1), group: g.disk.node.Group(id), disk: g.disk, marker: markerWatch{link: path + ".link"},
		journal: g.journal, tail: tailFile{path: path + ".tail"},
	})
	return s.(*slot)
}

func (g *registry) tail(id uint64) *tailFile { return &g.slot(id).tail }

func (g *registry) sweep() {
	g.slots.Range(func(_, value any) bool {
		s := value.(*slot)
		select {
		case s.lock <- struct{}{}:
			s.sweep(g.ctx, g.trustsPaths())
			s.release()
		default:
		}
		return true
	})
}

func (g *registry) sweepNow(ctx context.Context, id uint64) {
	if s, ok := g.slots.Load(id); ok && s.(*slot).acquire(ctx) {
		defer s.(*slot).release()
		s.(*slot).sweep(g.ctx, g.trustsPaths())
	}
}

func (g *registry) trustsPaths() bool { return time.Since(g.started) > sweepGrace }

func (g *registry) close() {
	g.slots.Range(func(_, s any) bool {
		s.(*slot).marker.stop()
		return true
	})
}

func (s *slot) acquire(ctx context.Context) bool {
	select {
	case s.lock <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (s *slot) release() { <-s.lock }

func (s *slot) name(suffix string) string { return recordName(s.group.ID(), suffix) }

func (s *slot) load() error { return s.journal.get(s.name(recordSuffix), &s.record) }

func (s *slot) sweep(ctx context.Context, trustsPath bool) {
	if !s.marker.isDeleted(trustsPath) || s.Dir == "" || deviceOf(s.Dir) != s.Device {
		return
	}
	if token, err := readToken(s.Dir); err == nil && token != s.Token {
		if err := s.delete(ctx); err != nil && ctx.Err() == nil {
			logger.Warn("raft %d: its directory was deleted, but its log remains for now: %v", s.group.ID(), err)
		}
	}
}

func (s *slot) delete(ctx context.Context) error {
	s.isDeleting.Store(true)
	defer s.isDeleting.Store(false)

	if s.Dir != "" {
		logger.Info("raft %d: deleting its log, because %s no longer has its marker", s.group.ID(), s.Dir)
	}
	status, _ := fetch(ctx, s.group.Status) // The group may never have been created.
	if err := removeGroup(ctx, s.group); err != nil {
		return err
	}

	s.disk.host.ledger.recordDeletion(s.group.ID(), s.disk.id, status.Replica)
	err := errors.Join(s.journal.set(s.name(logsSuffix), nil), ignoreMissing(os.Remove(s.marker.link)), s.tail.remove())
	if err != nil {
		return err
	}
	s.marker.stop()
	s.record = record{WasDeleted: true}
	return s.journal.set(s.name(recordSuffix), s.record)
}

func removeGroup(ctx context.Context, group raftyard.Group) error {
	if err := retry(ctx, func() error { return group.RemoveEvenIfMember(ctx) }); !isAny(err, raftyard.ErrNoSuchGroup) {
		return err
	}
	return nil
}

// check reports whether this node has a log for the raft, and whether dir belongs to that log. It changes nothing.
func (s *slot) check(ctx context.Context, dir string) (exists, matches bool, err error) {
	token, err := readToken(dir)
	if err = errors.Join(err, s.load()); err != nil {
		return false, false, err
	}

	// A record precedes every new group, so a new raft need not wait for the library.
	if s.wasFound || s.Token != 0 {
		if _, err = fetch(ctx, s.group.Status); err != nil && !isAny(err, raftyard.ErrNoSuchGroup) {
			return false, false, err
		}
		exists, err = err == nil, nil
	}

	previous, _ := readToken(s.Dir) // An unreadable disk must not prevent a new replica on another disk.
	switch {
	case token != 0 && token != s.Token:
		err = fmt.Errorf("%s belongs to a replica that is not in %s; use the right DataDir, or delete the "+
			"directory and the state machine's data", dir, s.disk.home)
	case exists && (dir == "") != (s.Dir == ""):
		err = errors.New("it was created with another kind of Storage; pass that kind, or use a new ID")
	case exists && token == 0 && previous == s.Token:
		err = fmt.Errorf("its directory is %s; pass that directory, or delete it to start empty", s.Dir)
	}
	return exists, token != 0 || dir == "" && exists, err
}

// bindNew is bind for a replica without a group.
func (s *slot) bindNew(dir string, token uint64) error {
	if token == s.Token && dir != "" {
		// An earlier process may have been killed before it synced the marker's name.
		if err := syncDir(dir); err != nil {
			return err
		}
	}
	return s.bind(dir, token)
}

// bind writes the record before the marker, and both before the group is created.
func (s *slot) bind(dir string, token uint64) error {
	next := record{Token: token, Dir: dir, Device: deviceOf(dir), WasDeleted: s.WasDeleted, Home: s.disk.home}
	if !layout.IsPlain(s.disk.id) {
		next.Log = s.disk.id
	}

	if next != s.record {
		// A raft whose disk is full must still open after its paths or its device number have changed.
		err := s.store(next)
		if err != nil && (token != s.Token || !isAny(err, syscall.ENOSPC, syscall.EDQUOT)) {
			return err
		}
	}
	if s.record = next; dir == "" {
		return nil
	}

	return s.marker.start(filepath.Join(dir, markerName))
}

func (s *slot) store(next record) error {
	start := time.Now()
	if err := s.journal.set(s.name(recordSuffix), next); err != nil || next.Dir == "" {
		return err
	}

	// If a power failure removed a new directory, the raft would count as deleted, and would lose its log. This sync
	// precedes the marker, because a retry that finds the marker stores nothing.
	g := s.disk.registry
	if err := g.parents.syncSince(filepath.Dir(next.Dir), start); err != nil {
		return err
	}

	g.markerWrites <- struct{}{}
	defer func() { <-g.markerWrites }()
	return writeJSON(filepath.Join(next.Dir, markerName), next)
}

// readToken returns 0 if the directory has no marker.
func readToken(dir string) (token uint64, err error) {
	var marker record
	if dir != "" {
		err = readJSON(filepath.Join(dir, markerName), &marker)
	}
	return marker.Token, err
}
