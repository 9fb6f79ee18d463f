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
	"raftyard/tiglabs/raft/logger"
)

const (
	// markerName is the file in a raft's directory. It is a copy of the raft's record.
	markerName = "RAFTYARD"
	// sweepGrace is how long after startup a directory may be missing, in case the application has only renamed it.
	sweepGrace = 24 * time.Hour
)

// record is stored as DataDir/rafts/ID.json.
type record struct {
	// Token identifies one log of the raft. It is 0 after that log was deleted.
	Token uint64
	// Dir is empty for a MemoryStorage.
	Dir    string
	Device uint64
	// WasDeleted is set if this node has had an earlier log with the same id.
	WasDeleted bool
}

// registry links each log to the application's directory, and deletes a log whose directory the application has
// deleted. It must never mistake a renamed directory or an unmounted disk for a deletion.
type registry struct {
	ctx     context.Context
	node    *raftyard.Node
	dir     string
	started time.Time
	// slots maps an id to its *slot.
	slots sync.Map
}

// slot is the stored state of one raft. Only the holder of its lock may use it, or open and close the group.
type slot struct {
	lock  chan struct{}
	group raftyard.Group
	path  string
	tail  tailFile
	// marker stays open, because only its link count distinguishes a deletion from a rename.
	marker atomic.Pointer[os.File]
	record
}

func openRegistry(ctx context.Context, node *raftyard.Node, dir string) (*registry, error) {
	if err := errors.Join(os.MkdirAll(dir, 0o755), syncDir(filepath.Dir(dir))); err != nil {
		return nil, err
	}
	g := &registry{ctx: ctx, node: node, dir: dir, started: time.Now()}
	groups, err := node.Groups(ctx)
	for _, status := range groups {
		s := g.slot(status.Group)
		if err := readJSON(s.path, &s.record); err != nil {
			logger.Error("raft %d: %v", status.Group, err)
		} else if s.Dir != "" {
			marker, _ := os.Open(filepath.Join(s.Dir, markerName)) // Without it, the log is kept for sweepGrace.
			s.watch(marker)
		}
	}
	return g, err
}

func (g *registry) slot(id uint64) *slot {
	path := filepath.Join(g.dir, fmt.Sprint(id))
	s, _ := g.slots.LoadOrStore(id, &slot{
		lock: make(chan struct{}, 1), group: g.node.Group(id), path: path + ".json", tail: tailFile{path: path + ".tail"},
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
		s.(*slot).watch(nil)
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

func (s *slot) watch(marker *os.File) {
	if old := s.marker.Swap(marker); old != nil {
		old.Close()
	}
}

func (s *slot) sweep(ctx context.Context, trustsPath bool) {
	isDeleted := trustsPath
	if marker := s.marker.Load(); marker != nil {
		info, err := marker.Stat()
		isDeleted = err == nil && info.Sys().(*syscall.Stat_t).Nlink == 0
	}
	if !isDeleted || s.Dir == "" || deviceOf(s.Dir) != s.Device {
		return
	}
	if token, err := readToken(s.Dir); err == nil && token != s.Token {
		if err := s.delete(ctx); err != nil && ctx.Err() == nil {
			logger.Warn("raft %d: its directory was deleted, but its log remains for now: %v", s.group.ID(), err)
		}
	}
}

func (s *slot) delete(ctx context.Context) error {
	logger.Info("raft %d: deleting its log, because %s no longer has its marker", s.group.ID(), s.Dir)
	if err := removeGroup(ctx, s.group); err != nil {
		return err
	}
	if err := s.tail.remove(); err != nil {
		return err
	}
	s.watch(nil)
	s.record = record{WasDeleted: true}
	return writeJSON(s.path, s.record)
}

func removeGroup(ctx context.Context, group raftyard.Group) error {
	if err := retry(ctx, func() error { return group.RemoveEvenIfMember(ctx) }); !isAny(err, raftyard.ErrNoSuchGroup) {
		return err
	}
	return nil
}

// check reports whether this node has a log for the raft, and whether dir belongs to that log. It changes nothing.
func (s *slot) check(ctx context.Context, dir string) (exists, matches bool, err error) {
	if _, err = fetch(ctx, s.group.Status); err != nil && !isAny(err, raftyard.ErrNoSuchGroup) {
		return false, false, err
	}
	exists = err == nil
	token, err := readToken(dir)
	if err = errors.Join(err, readJSON(s.path, &s.record)); err != nil {
		return false, false, err
	}
	previous, _ := readToken(s.Dir) // An unreadable disk must not prevent a new replica on another disk.
	switch {
	case token != 0 && token != s.Token:
		err = fmt.Errorf("%s belongs to a log that is not in this DataDir; use the right DataDir, or delete the "+
			"directory and the state machine's data", dir)
	case exists && (dir == "") != (s.Dir == ""):
		err = errors.New("it was created with another kind of Storage; pass that kind, or use a new ID")
	case exists && token == 0 && previous == s.Token:
		err = fmt.Errorf("its directory is %s; pass that directory, or delete it to start empty", s.Dir)
	}
	return exists, token != 0 || dir == "" && exists, err
}

// bind writes the record before the marker, and both before the group is created.
func (s *slot) bind(dir string, token uint64) error {
	next, isNew := record{token, dir, deviceOf(dir), s.WasDeleted}, token != s.Token
	if next != s.record {
		if err := writeJSON(s.path, next); err != nil {
			return err
		}
	}
	if s.record = next; dir == "" {
		return nil
	}
	path := filepath.Join(dir, markerName)
	if isNew {
		if err := errors.Join(writeJSON(path, next), syncDir(filepath.Dir(dir))); err != nil {
			return err
		}
	}
	marker, err := os.Open(path)
	s.watch(marker)
	return err
}

// readToken returns 0 if the directory has no marker.
func readToken(dir string) (token uint64, err error) {
	var marker record
	if dir != "" {
		err = readJSON(filepath.Join(dir, markerName), &marker)
	}
	return marker.Token, err
}
