//go:build cgo && linux

package raft

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"raftyard/tiglabs/raft/internal/agreement"
	"raftyard/tiglabs/raft/internal/oldlog"
	"raftyard/tiglabs/raft/proto"
)

func adopting(config *Config) { config.AdoptLogs = true }

func oldCommands(term uint64, commands ...string) (entries []proto.Entry) {
	for _, command := range commands {
		entries = append(entries, proto.Entry{Term: term, Data: []byte(command)})
	}
	return entries
}

func oldChange(kind proto.ConfChangeType, node uint64) []proto.Entry {
	change := proto.ConfChange{Type: kind, Peer: proto.Peer{ID: node}}
	return []proto.Entry{{Type: proto.EntryConfChange, Term: 1, Data: change.Encode()}}
}

// hadLog writes a log of tiglabs/raft with tiny segments. Its entries follow the index base, which has term 1.
func (n *testNode) hadLog(base, commit uint64, parts ...[]proto.Entry) {
	n.c.must(os.MkdirAll(n.dir, 0o755))
	last := oldlog.Position{Index: base, Term: min(base, 1)}
	writer := oldlog.NewWriter(last, 50, func(name string, data []byte) error {
		return os.WriteFile(filepath.Join(n.dir, name), data, 0o644)
	})

	for _, part := range parts {
		for _, entry := range part {
			last = oldlog.Position{Index: last.Index + 1, Term: entry.Term}
			entry.Index = last.Index
			n.c.must(writer.Append(entry))
		}
	}
	n.c.must(writer.Finish(last.Term, commit))
}

func TestAdoptionKeepsWritesOfAMajorityAndReplacesOtherTails(t *testing.T) {
	c := newCluster(t, 3, 3, adopting)
	large := strings.Repeat("x", 2*fetchBytesMax)
	c.nodes[0].hadLog(0, 1, oldCommands(1, "a", "lost", "lost too", "", "", ""))
	c.nodes[1].hadLog(0, 1, oldCommands(1, "a"), oldCommands(2, "", large, "b"))
	c.nodes[2].hadLog(0, 4, oldCommands(1, "a"), oldCommands(2, "", large, "b", "unacknowledged"))

	c.nodes[0].create(journalState{})
	c.nodes[0].awaitsReport("election")
	c.nodes[1].create(journalState{})
	c.submit("c")

	c.nodes[2].create(journalState{})
	for _, n := range c.nodes {
		n.awaits("a", large, "b", "c")
		c.equal(n.journal.state().restores, 0)
	}
}

func TestLateReplicaFetchesOldEntriesFromRestartedPeers(t *testing.T) {
	c := newCluster(t, 3, 3, adopting)
	for _, n := range c.nodes[:2] {
		n.hadLog(0, 3, oldCommands(1, "a", "b"), oldCommands(2, ""))
		n.create(journalState{commands: []string{"a", "b"}, index: 3})
	}
	c.submit("c")
	for _, n := range c.nodes[:2] {
		n.config.AdoptLogs = false
		n.start()
		n.create(journalState{commands: []string{"a", "b"}, index: 3})
	}

	late := c.nodes[2]
	late.hadLog(0, 0)
	late.create(journalState{})
	late.awaits("a", "b", "c")
	c.equal(late.journal.state().restores, 0)
}

func TestAdoptedReplicaBeforeTheStartOfTheLogGetsASnapshot(t *testing.T) {
	c := newCluster(t, 2, 2, adopting)
	sends, allow := c.gate()
	c.prepare = func(_ *testNode, j *journal) {
		j.onSnapshot = func() (proto.Snapshot, error) {
			select {
			case <-sends:
				return snapshotOf(j.state()), nil
			default:
				return nil, ErrSnapping
			}
		}
	}

	c.nodes[0].hadLog(5, 5, oldChange(proto.ConfRemoveNode, 1))
	c.nodes[0].create(journalState{commands: []string{"a", "b"}, index: 5})
	lagging := c.nodes[1]
	lagging.hadLog(0, 1, oldCommands(1, "a"))
	lagging.create(journalState{})

	c.until(lagging.hasLog)
	lagging.start()
	lagging.create(journalState{commands: []string{"a"}, index: 1})
	allow()

	c.submit("c")
	lagging.awaits("a", "b", "c")
	c.equal(lagging.GetPeers(testID), []uint64{1, 2})
}

func TestAppliedOfZeroStandsForTheStartOfAnOldLog(t *testing.T) {
	c := newCluster(t, 1, 1, adopting)
	n := c.nodes[0]
	n.hadLog(83, 83, oldCommands(1, "a"))
	c.fails(n.CreateRaft(n.raftConfig(journalState{index: 5})), "it starts after index 83")
	c.createAll().submit("b")

	n.start()
	n.create(journalState{})
	n.awaits("a", "b")
}

func TestAdoptionCompletesAPendingAddition(t *testing.T) {
	c := newCluster(t, 3, 2, adopting)
	c.nodes[0].hadLog(0, 1, oldCommands(1, "a"))
	c.nodes[1].hadLog(0, 1, oldCommands(1, "a"), oldChange(proto.ConfAddNode, 3))
	c.createAll().submit("b")

	c.peers = append(c.peers, proto.Peer{ID: 3})
	c.nodes[2].create(journalState{})
	for _, n := range c.nodes {
		n.awaits("a", "b")
		c.equal(n.GetPeers(testID), []uint64{1, 2, 3})
	}
}

func TestAdoptionCompletesThePendingRemovalOfTheBestReplica(t *testing.T) {
	c := newCluster(t, 2, 2, adopting)
	c.prepare = func(n *testNode, j *journal) {
		if n.node == 1 {
			j.onChange = func(*proto.ConfChange) { n.erase() }
		}
	}
	c.nodes[0].hadLog(0, 0, oldChange(proto.ConfRemoveNode, 1), oldCommands(1, "a"))
	c.nodes[1].hadLog(0, 0, oldChange(proto.ConfRemoveNode, 1))

	c.createAll().submit("b")
	c.nodes[1].awaits("a", "b")
	c.nodes[0].awaitsReport("stopped")
	c.equal(c.nodes[1].GetPeers(testID), []uint64{2})
}

func TestMemberWithoutADirectoryCompletesTheMajorityOfAnAdoption(t *testing.T) {
	c := newCluster(t, 2, 2, adopting)
	c.nodes[1].create(journalState{})
	c.nodes[1].awaitsReport("election")
	c.nodes[0].hadLog(0, 2, oldCommands(1, "a"), oldChange(proto.ConfAddNode, 2))
	c.nodes[0].create(journalState{})

	c.submit("b")
	c.nodes[1].awaits("a", "b")
	c.equal(c.nodes[1].journal.state().restores, 0)
}

func TestRaftWithoutEntriesStartsWhileLogsAreAdopted(t *testing.T) {
	c := newCluster(t, 3, 3, adopting)
	c.nodes[0].hadLog(0, 0)
	c.createAll().submit("a")
	for _, n := range c.nodes {
		n.awaits("a")
	}
}

func TestReplicaThatHasCommittedMoreThanTheMajorityStops(t *testing.T) {
	c := newCluster(t, 3, 3, adopting)
	for _, n := range c.nodes[:2] {
		n.hadLog(0, 1, oldCommands(1, "a"))
		n.create(journalState{})
	}
	c.submit("c")

	n := c.nodes[2]
	n.hadLog(0, 2, oldCommands(1, "a", "b"))
	n.create(journalState{})
	c.until(func() bool { return n.journal.state().fatal != nil })
	c.equal(slices.Contains(n.journal.state().commands, "c"), false)

	n.erase()
	n.create(journalState{})
	n.awaits("a", "c")
}

func TestAdoptionIgnoresAnIncompleteLastRecord(t *testing.T) {
	c := newCluster(t, 1, 1, adopting)
	c.must(os.Truncate(writeOldLog(c.nodes[0], 1, "a", "torn"), 50))
	c.createAll().submit("b")
	c.nodes[0].awaits("a", "b")
}

func TestForcedRemovalsLetTheLastReplicaAdoptItsLog(t *testing.T) {
	c := newCluster(t, 2, 2, adopting)
	n := c.nodes[0]
	n.hadLog(0, 0, oldCommands(1, "a"))
	n.create(journalState{})

	n.RemoveRaftForce(testID, &proto.ConfChange{Type: proto.ConfRemoveNode, Peer: c.peers[1]})
	c.submit("b")
	n.awaits("a", "b")
}

func TestLaggingReplicaPrefersAPeerThatIsCatchingUpToASnapshot(t *testing.T) {
	c := newCluster(t, 2, 2, adopting, calm)
	c.nodes[0].hadLog(2, 2, oldCommands(1, "c"))
	c.nodes[1].hadLog(0, 1, oldCommands(1, "a"))

	// The absent members keep both replicas waiting.
	c.peers = append(c.peers, proto.Peer{ID: 3}, proto.Peer{ID: 4})
	for _, n := range c.nodes {
		n.create(journalState{})
	}

	log, err := oldlog.Open(c.nodes[1].dir)
	c.must(err)
	lagging := &adoption{replica: c.nodes[1].host.(*host).replica(testID), log: log}
	lagging.extendDeadline()

	var peers map[uint64]adoptionReport
	c.until(func() bool {
		_, peers = lagging.exchange.reports()
		return len(peers) == 1
	})
	slower := peers[1]
	slower.Last.Index--
	peers[3] = slower

	_, err = lagging.obtain(peers[1].Last, peers)
	c.fails(err, "node 3 is still catching up")
}

func TestVoteKeepsItsEntriesIfTheReplicaCrashesBeforeItsNextVote(t *testing.T) {
	for name, survivors := range map[string][]uint64{"with the proposer": {1, 3, 4}, "without the proposer": {3, 4, 5}} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 5, 5, adopting, smallSegments)
			c.nodes[0].hadLog(0, 1, oldCommands(1, "a", "first plan"))
			c.nodes[1].hadLog(0, 1, oldCommands(1, "a"), oldCommands(2, "second plan"))
			for _, n := range c.nodes[2:] {
				n.hadLog(0, 1, oldCommands(1, "a"))
			}

			// At most two replicas run at a time, so that only the test casts votes.
			crashing := c.nodes[2]
			crashing.create(journalState{})
			log, err := oldlog.Open(crashing.dir)
			c.must(err)
			voter := &adoption{replica: crashing.replica(), files: oldDir(crashing.dir), log: log}

			ballot := agreement.Ballot{Round: 1, Node: 1}
			members := crashing.GetPeers(testID)
			first := &agreement.Plan{End: oldlog.Position{Index: 2, Term: 1}, Term: 3, Members: members, Voters: members}
			c.nodes[0].serveOldLog()
			c.must(voter.cast(agreement.Vote{Promised: ballot, Accepted: ballot, Plan: first}, endsAt(1, first.End)))
			c.equal(voter.vote.HasEntries, true)
			c.must(c.nodes[0].RemoveRaft(testID))

			second := oldlog.Position{Index: 2, Term: 2}
			c.nodes[1].serveOldLog()
			_, err = voter.obtain(second, endsAt(2, second))
			c.must(err)
			c.nodes[1].Stop()
			crashing.start()

			// No survivor has voted for the second plan, so the survivors must choose the first plan.
			for _, node := range survivors {
				c.nodes[node-1].create(journalState{})
			}
			c.until(func() bool { return crashing.hasLog() || crashing.journal.state().fatal != nil })
			c.equal(crashing.journal.state().fatal, (*FatalError)(nil))

			c.submit("b")
			for _, node := range survivors {
				c.nodes[node-1].awaits("a", "first plan", "b")
			}

			crashing.Stop()
			c.must(crashing.export(ExportConfig{}))
			c.equal(crashing.exported(), []string{"a", "first plan", "b"})
		})
	}
}

// serveOldLog creates the replica, and waits until peers can fetch its entries. CreateRaft returns before that.
func (n *testNode) serveOldLog() {
	n.c.Helper()
	n.create(journalState{})

	n.c.until(func() bool {
		own, _ := n.replica().exchange.reports()
		return own != nil
	})
}

// endsAt returns the reports of an adoption in which one peer has replied.
func endsAt(node uint64, last oldlog.Position) map[uint64]adoptionReport {
	return map[uint64]adoptionReport{node: {Report: agreement.Report{Last: last}}}
}
