//go:build cgo && linux

package raft

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
)

func (c *cluster) openJournal(dir string) *recordJournal {
	c.Helper()
	j, err := openJournal(dir, ".x")
	c.must(err)
	return j
}

func (c *cluster) textOf(j *recordJournal) []byte {
	text, err := os.ReadFile(j.path())
	c.must(err)
	return text
}

func TestChangesThatWaitForAWriteShareTheNextWrite(t *testing.T) {
	c := newCluster(t, 0, 0)
	j := c.openJournal(t.TempDir())
	c.must(j.set("first", 0))

	resume := c.stall(j)
	var changes sync.WaitGroup
	for id := range uint64(50) {
		changes.Go(func() { j.set(recordName(id, ".x"), id) })
	}
	c.until(func() bool { return j.waitingChanges() == 50 })
	resume()
	changes.Wait()

	c.equal(bytes.Count(c.textOf(j), []byte("\n")), 2)
	c.equal(len(c.openJournal(j.dir).ids(".x")), 50)
}

func TestJournalContinuesAfterATornLastLine(t *testing.T) {
	c := newCluster(t, 0, 0)
	j := c.openJournal(t.TempDir())
	c.must(j.set("1.x", 1))
	intact := len(c.textOf(j))
	c.must(j.set("2.x", 2))
	text := c.textOf(j)

	hasHole := bytes.Clone(text)
	clear(hasHole[intact : intact+10])

	for _, torn := range [][]byte{text[:intact+3], text[:len(text)-2], hasHole} {
		c.must(os.WriteFile(j.path(), torn, 0o600))
		c.must(c.openJournal(j.dir).set("3.x", 3))
		c.equal(c.openJournal(j.dir).ids(".x"), []uint64{1, 3})
	}
}

func TestCorruptionOfAClosedJournalLosesNoRecordSilently(t *testing.T) {
	c := newCluster(t, 0, 0)
	j := c.openJournal(t.TempDir())
	c.must(errors.Join(j.set("1.x", 1), j.set("2.x", 2)))
	size := len(c.textOf(j))
	j.close()
	text := c.textOf(j)

	for i := range size {
		flipped := bytes.Clone(text)
		flipped[i] ^= 1
		c.must(os.WriteFile(j.path(), flipped, 0o600))

		_, err := readJournal(j.dir)
		c.equal(isDiskFault(err), true)
	}
}

func TestJournalContinuesAfterAFailedWriteAndStaysSmall(t *testing.T) {
	c := newCluster(t, 0, 0)
	j := c.openJournal(t.TempDir())
	c.must(errors.Join(j.set("1.x", 1), j.set("2.x", 2), j.file.Close()))
	c.fails(j.set("3.x", 3), "closed")

	for range 20 {
		c.must(j.set("4.x", strings.Repeat("x", journalGrowthMin/4)))
	}
	c.must(j.set("2.x", nil))

	c.equal(len(c.textOf(j)) < 2*journalGrowthMin, true)
	c.equal(c.openJournal(j.dir).ids(".x"), []uint64{1, 4})
}

func TestChangeWhoseSyncHasFailedIsNotReadFromTheCache(t *testing.T) {
	c := newCluster(t, 0, 0)
	j := c.openJournal(t.TempDir())
	c.must(errors.Join(j.set("1.x", 1), j.set("2.x", 2)))

	j.syncData = func(int) error { return syscall.EIO }
	c.fails(j.set("3.x", 3), "fdatasync")
	j.close()

	c.equal(c.openJournal(j.dir).ids(".x"), []uint64{1, 2})
}

func TestCorruptFileOfAnEarlierReleaseAffectsOnlyItsRecord(t *testing.T) {
	c := newCluster(t, 0, 0)
	dir := t.TempDir()
	for name, text := range map[string]string{"1.x": "1\n", "2.x": "", "3.x": "3\n"} {
		c.must(os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	c.must(c.openJournal(dir).set("3.x", 30))

	values := map[uint64]int{}
	c.fails(eachRecord(c.openJournal(dir), ".x", func(id uint64, value int) { values[id] = value }), "2.x")
	c.equal(values, map[uint64]int{1: 1, 3: 30})
}

func TestReplicaIsReplacedAfterTheRemedyForACorruptJournal(t *testing.T) {
	flipBit := func(path string) error {
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		text[10] ^= 1
		return os.WriteFile(path, text, 0o600)
	}

	for name, corrupt := range map[string]func(string) error{"flipped": flipBit, "deleted": os.Remove} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 3, 3, smallSegments).onSeparateDisks().createAll()
			n := c.nodes[2]
			c.submit("a")
			n.awaits("a")
			home, lost := n.replica().disk.home, n.replica().disk.id

			n.Stop()
			c.must(corrupt(filepath.Join(home, "rafts", journalName)))
			n.start()
			c.fails(n.CreateRaft(n.raftConfig(journalState{})), `move "log" and "rafts" out of `+home)

			n.createOther(8, c.newDisk(), c.peers[2])
			c.submitOther(8, "another disk works")

			for _, path := range []string{filepath.Join(home, "log"), filepath.Join(home, "rafts"), n.dir} {
				c.must(os.RemoveAll(path))
			}
			n.create(journalState{})
			c.submit("b")
			n.awaits("a", "b")
			c.equal(n.replica().disk.id == lost, false)
		})
	}
}
