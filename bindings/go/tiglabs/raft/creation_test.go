//go:build cgo && linux

package raft

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
)

// stall keeps the journal from writing until resume is called.
func (c *cluster) stall(j *recordJournal) (resume func()) {
	j.writing <- struct{}{}
	resume = sync.OnceFunc(func() { <-j.writing })
	c.Cleanup(resume)
	return resume
}

func (j *recordJournal) waitingChanges() int {
	j.mu.Lock()
	defer j.mu.Unlock()

	if j.next == nil {
		return 0
	}
	return len(j.next.changes)
}

func TestConsecutiveNewRaftsShareAWriteAndStartOnlyAfterIt(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	d := n.mainDisk()
	resume := c.stall(d.registry.journal)

	const count = 10
	for id := uint64(1); id <= count; id++ {
		n.createOther(id, filepath.Join(n.dir, fmt.Sprint(id)), c.peers...)
	}
	c.until(func() bool { return d.registry.journal.waitingChanges() == count })

	groups, err := d.node.Groups(t.Context())
	c.equal([]any{len(groups), err}, []any{0, nil})
	c.equal(oldDir(n.dir).has("1/other/"+markerName), false)

	resume()
	for id := uint64(1); id <= count; id++ {
		c.submitOther(id, "a")
	}
	first, _, _ := bytes.Cut(c.textOf(d.registry.journal), []byte("\n"))
	records, _ := decodeLine(first)
	c.equal(len(records), count)
}

func TestOnlyTheRecordsOfARunningRaftWaitForOtherChanges(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments).createAll()
	n := c.nodes[0]
	h := n.host.(*host)
	h.burst.Add(1)
	records := n.mainDisk().registry.journal

	c.equal(records.lingerFor(recordName(testID, logsSuffix)) > 0, true)
	c.equal(h.ledger.journal.lingerFor(recordName(testID, raftSuffix)) > 0, true)
	c.equal(h.ledger.journal.lingerFor(recordName(testID, peerSuffix)) > 0, false)

	c.must(n.RemoveRaft(testID))
	c.equal(records.lingerFor(recordName(testID, logsSuffix)) > 0, false)
}

func TestNoFileAppearsInTheDirectoryAfterRemoveRaft(t *testing.T) {
	callers := map[string]func(remove func()){
		"goroutine": func(remove func()) { remove() },
		"callback of another raft": func(remove func()) {
			other := &replica{ctx: context.Background()}
			other.exclusion.run(other, remove)
		},
	}

	for name, call := range callers {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 1, 1, smallSegments)
			n := c.nodes[0]
			resume := c.createWithStalledRecord(n)

			hasLastFile := make(chan bool, 1)
			go call(func() {
				n.RemoveRaft(testID)
				hasLastFile <- oldDir(n.dir).has(fenceName)
			})
			c.until(func() bool { return n.Status(testID).Stopped })

			resume()
			c.equal(<-hasLastFile, true)
		})
	}
}

func TestNewReplicaFollowsItsRenamedDirectory(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	resume := c.createWithStalledRecord(n)

	previous := n.dir
	n.dir += "-renamed"
	c.must(os.Rename(previous, n.dir))
	resume()
	c.submit("a")

	n.start()
	n.create(journalState{})
	n.awaits("a")
}

func TestNewReplicaWaitsForSpaceButStopsAfterAFailedSync(t *testing.T) {
	for _, fault := range []error{syscall.ENOSPC, syscall.EIO, syscall.EROFS} {
		t.Run(fault.Error(), func(t *testing.T) {
			c := newCluster(t, 1, 1, smallSegments)
			n := c.nodes[0]
			records := n.mainDisk().registry.journal
			c.must(records.set("first", 0))

			var hasFailed atomic.Bool
			records.syncData = func(fd int) error {
				if !hasFailed.Swap(true) {
					return fault
				}
				return syscall.Fdatasync(fd)
			}
			n.create(journalState{})

			if fault == syscall.ENOSPC {
				c.submit("a")
				c.equal(oldDir(n.dir).has(markerName), true)
				return
			}
			c.until(func() bool { return n.journal.state().fatal != nil })
			c.equal([]bool{errors.Is(n.journal.state().fatal.Err, fault), n.hasLog()}, []bool{true, false})
		})
	}
}

func TestNewReplicaWhoseDirectoryWasDeletedIsReported(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	resume := c.createWithStalledRecord(n)

	c.must(os.RemoveAll(n.dir))
	resume()

	c.until(func() bool { return n.journal.state().fatal != nil })
	c.equal([]bool{errors.Is(n.journal.state().fatal.Err, os.ErrNotExist), n.hasLog()}, []bool{true, false})
}

// createWithStalledRecord returns when the record of a new replica waits for its journal.
func (c *cluster) createWithStalledRecord(n *testNode) (resume func()) {
	records := n.mainDisk().registry.journal
	resume = c.stall(records)

	n.create(journalState{})
	c.until(func() bool { return records.waitingChanges() == 1 })
	return resume
}
