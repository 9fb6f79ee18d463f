//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/logger"
)

const (
	// installationName is the file with this server's installation, and a record with the same number. The ledger is
	// complete only if it has both.
	installationName = "installation"

	// The suffixes of the ledger's other records.
	raftSuffix = ".raft"
	homeSuffix = ".home"
	peerSuffix = ".peer"

	// ledgerTimeout is how long a stalled DataDir may delay a raft on another disk.
	ledgerTimeout = 10 * time.Second
	// ledgerWritesMax is the maximum number of rafts whose entries are written concurrently.
	ledgerWritesMax = 256
)

var ledgerSuffixes = []string{raftSuffix, homeSuffix, peerSuffix}

// ledger remembers in DataDir/ledger which replica ids this server has used, because a lost disk takes that knowledge
// with it. If the ledger itself is lost, the server gets a new installation, which its peers notice. A failure of the
// ledger stops no raft. It only makes new replicas wait for more peers.
type ledger struct {
	dir     string
	journal *recordJournal
	// linger is passed to the journal.
	linger func(raft uint64) time.Duration
	// installation is a random number that lasts as long as the ledger is complete.
	installation uint64
	isBroken     atomic.Bool
	// abandoning makes every write that fails or is skipped wait until the installation has been deleted.
	abandoning sync.Mutex

	// writing is shared by the changes, and is exclusive while the ledger opens or closes. A value is stored in a map
	// only after it has been written.
	writing sync.RWMutex
	// raftLocks order the changes of each raft, and otherLock orders those of the peers and the homes.
	raftLocks [ledgerWritesMax]sync.Mutex
	otherLock sync.Mutex
	// rafts maps an id to its ledgerEntry, and peers maps a NodeID to the first installation seen with it.
	rafts, peers sync.Map
	// homes maps the id of a log outside DataDir to its path.
	homes sync.Map
}

// ledgerEntry describes the last replica of a raft on this server.
type ledgerEntry struct {
	// Log is the id of the replica's log, or 0 if the replica was deleted.
	Log uint64
	// Highest is the highest replica id that the server has used.
	Highest uint64
}

func (l *ledger) open() {
	if err := l.load(); err != nil {
		l.abandon(err)
	}
}

func (l *ledger) load() (err error) {
	l.installation = layout.Random()
	if err := ownDir(l.dir); err != nil {
		return err
	}

	excludeOldExport(l.dir)
	if l.journal, err = openJournal(l.dir, ledgerSuffixes...); isAny(err, errCorruptJournal) {
		err = fmt.Errorf("%w; delete it before that restart", err)
	}
	l.journal.linger = l.linger

	err = errors.Join(
		err,
		eachRecord(l.journal, raftSuffix, func(id uint64, entry ledgerEntry) { l.rafts.Store(id, entry) }),
		eachRecord(l.journal, homeSuffix, func(id uint64, home string) { l.homes.Store(id, home) }),
		eachRecord(l.journal, peerSuffix, func(id, installation uint64) { l.peers.Store(id, installation) }),
	)
	if err != nil {
		return err
	}
	return l.loadInstallation()
}

// loadInstallation keeps the random installation unless the ledger is complete.
func (l *ledger) loadInstallation() error {
	path := filepath.Join(l.dir, installationName)
	oldPath := filepath.Join(l.dir, oldInstallationName)

	var stored, recorded, old uint64
	err := errors.Join(readJSON(path, &stored), l.journal.get(installationName, &recorded), readJSON(oldPath, &old))

	switch {
	case err != nil:
		return err
	case old != 0:
		l.installation = old
		if err := l.journal.set(installationName, old); err != nil {
			return err
		}
		return moveDurably(oldPath, path)
	case stored != 0 && stored == recorded:
		l.installation = stored
		return nil
	}

	if err := l.journal.set(installationName, l.installation); err != nil {
		return err
	}
	return writeJSON(path, l.installation)
}

func (l *ledger) entry(raft uint64) ledgerEntry {
	stored, _ := l.rafts.Load(raft)
	entry, _ := stored.(ledgerEntry)
	return entry
}

// assume adds an entry that an earlier release or an earlier installation has not recorded.
func (l *ledger) assume(raft uint64, entry ledgerEntry) { l.rafts.LoadOrStore(raft, entry) }

// recordReplica must return before any peer learns that the log has the replica.
func (l *ledger) recordReplica(raft, log, replica uint64) {
	l.update(raft, func(entry *ledgerEntry) {
		entry.Log = log
		entry.Highest = max(entry.Highest, replica)
	})
}

// recordDeletion keeps the entry's log if the raft has moved to another disk.
func (l *ledger) recordDeletion(raft, log, replica uint64) {
	l.update(raft, func(entry *ledgerEntry) {
		if entry.Log == log {
			entry.Log = 0
		}
		entry.Highest = max(entry.Highest, replica)
	})
}

func (l *ledger) update(raft uint64, change func(*ledgerEntry)) {
	defer l.startChange(&l.raftLocks[raft%ledgerWritesMax])()

	entry := l.entry(raft)
	if change(&entry); entry != l.entry(raft) {
		l.write(recordName(raft, raftSuffix), entry)
		l.rafts.Store(raft, entry)
	}
}

// recordHome lets an export find the log.
func (l *ledger) recordHome(log uint64, home string) {
	defer l.startChange(&l.otherLock)()

	if stored, _ := l.homes.Load(log); stored != home {
		l.write(recordName(log, homeSuffix), home)
		l.homes.Store(log, home)
	}
}

// vouchesFor reports whether a peer still has the installation with which it was first seen. It records a new peer.
func (l *ledger) vouchesFor(peer, installation uint64) bool {
	if _, isKnown := l.peers.Load(peer); !isKnown {
		l.recordPeer(peer, installation)
	}

	first, _ := l.peers.Load(peer)
	return first == installation
}

func (l *ledger) recordPeer(peer, installation uint64) {
	defer l.startChange(&l.otherLock)()

	if _, isKnown := l.peers.Load(peer); !isKnown {
		l.write(recordName(peer, peerSuffix), installation)
		l.peers.Store(peer, installation)
	}
}

// startChange takes the record's lock first, so that close does not wait for the changes that are still queued.
func (l *ledger) startChange(record *sync.Mutex) (finish func()) {
	record.Lock()
	l.writing.RLock()

	return func() {
		l.writing.RUnlock()
		record.Unlock()
	}
}

func (l *ledger) write(name string, value any) {
	if l.isAbandoned() {
		return
	}

	if err := within(ledgerTimeout, func() error { return l.journal.set(name, value) }); err != nil {
		l.abandon(err)
	}
}

// isAbandoned waits for a running abandon. Until that returns, a restart could treat the ledger as complete.
func (l *ledger) isAbandoned() bool {
	l.abandoning.Lock()
	defer l.abandoning.Unlock()
	return l.isBroken.Load()
}

// abandon deletes the installation, which needs no free space. The next start then does not claim a complete ledger.
func (l *ledger) abandon(cause error) {
	l.abandoning.Lock()
	defer l.abandoning.Unlock()

	if l.isBroken.Swap(true) {
		return
	}

	err := within(ledgerTimeout, func() error {
		return removeFiles(l.dir, installationName, oldInstallationName)
	})
	if err != nil {
		logger.Error("%s is incomplete; repair its disk, and delete it before the next start: %v", l.dir, cause)
	} else {
		logger.Error("%s is incomplete; repair its disk, and restart the node: %v", l.dir, cause)
	}
}

// close waits for the writes in progress. Another server may own the directory afterwards.
func (l *ledger) close() {
	l.writing.Lock()
	defer l.writing.Unlock()

	l.isBroken.Store(true)
	if l.journal != nil {
		l.journal.close()
	}
}
