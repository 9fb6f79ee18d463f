//go:build cgo && linux

package raft

import (
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
)

func (c *cluster) openLedger(dir string) *ledger {
	l := &ledger{dir: dir}
	c.must(l.load())
	return l
}

func TestStalledWriteOfTheLedgerDoesNotDelayAnotherRaft(t *testing.T) {
	c := newCluster(t, 0, 0)
	l := c.openLedger(t.TempDir())

	var stalled sync.WaitGroup
	defer stalled.Wait()
	gate, open := c.gate()
	defer open()

	entered := make(chan struct{})
	stalled.Go(func() {
		l.update(1, func(*ledgerEntry) { close(entered); <-gate })
	})
	<-entered

	go l.recordReplica(2, 10, 1)
	c.until(func() bool { return l.entry(2) == ledgerEntry{Log: 10, Highest: 1} })
}

func TestConcurrentChangesOfTheLedgerAreAllStored(t *testing.T) {
	c := newCluster(t, 0, 0)
	l := c.openLedger(t.TempDir())

	var changes sync.WaitGroup
	for i := range uint64(16) {
		changes.Go(func() { l.update(i%2, func(entry *ledgerEntry) { entry.Highest++ }) })
	}
	changes.Wait()

	reopened := c.openLedger(l.dir)
	c.equal(reopened.installation, l.installation)
	c.equal([]uint64{reopened.entry(0).Highest, reopened.entry(1).Highest}, []uint64{8, 8})
}

func TestChangeOfTheLedgerIsSkippedOnlyAfterTheInstallationWasDeleted(t *testing.T) {
	c := newCluster(t, 0, 0)
	l := c.openLedger(t.TempDir())
	c.must(l.journal.file.Close())

	go l.recordReplica(1, 10, 1)
	for !l.isBroken.Load() {
		runtime.Gosched()
	}

	l.recordReplica(2, 10, 1)
	c.equal(oldDir(l.dir).has(installationName), false)
	c.until(func() bool { return l.entry(1).Highest == 1 })
}

func TestLedgerThatHasLostItsJournalGetsANewInstallation(t *testing.T) {
	c := newCluster(t, 0, 0)
	l := c.openLedger(t.TempDir())

	c.must(os.Remove(filepath.Join(l.dir, journalName)))
	c.equal(c.openLedger(l.dir).installation == l.installation, false)
}

func TestLedgerOfAnEarlierReleaseKeepsItsInstallationAndItsEntries(t *testing.T) {
	c := newCluster(t, 0, 0)
	dir := t.TempDir()
	entry := ledgerEntry{Log: 10, Highest: 3}
	c.must(writeJSON(filepath.Join(dir, oldInstallationName), 5))
	c.must(writeJSON(filepath.Join(dir, "1.raft"), entry))

	for range 2 {
		l := c.openLedger(dir)
		c.equal([]any{l.installation, l.entry(1)}, []any{uint64(5), entry})
	}

	// An earlier release would otherwise claim to have used no replica id.
	c.equal(oldDir(dir).has(oldInstallationName), false)
}
