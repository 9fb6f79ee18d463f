//go:build cgo && linux

package raft

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"raftyard/tiglabs/raft/proto"
)

func TestCreateRaftReplaysFromAppliedWithoutALeader(t *testing.T) {
	c := newCluster(t, 2, 2).createAll()
	stored := journalState{commands: []string{"a"}, index: c.submit("a")}
	n := c.nodes[0]
	c.nodes[1].takesOver()
	n.takesOver()
	c.change(proto.ConfUpdateNode, c.peers[0])
	c.submit("b")
	n.awaits("a", "b")
	c.nodes[1].Stop()
	for _, stop := range []func(){n.start, func() { n.RemoveRaft(testID) }} {
		stop()
		c.equal(n.Status(testID).Stopped, true)
		n.create(stored)
		state := n.journal.state()
		c.equal([]any{state.commands, state.faults, len(state.changes) > 0}, []any{[]string{"a", "b"}, 0, true})
	}
	c.nodes[1].start()
	c.nodes[1].create(journalState{})
	c.submit("c")
	c.nodes[1].awaits("a", "b", "c")
}

func TestDeletedRaftStartsEmptyUnderTheSameID(t *testing.T) {
	c := newCluster(t, 3, 3)
	for _, command := range []string{"old", "new"} {
		c.createAll().submit(command)
		for _, n := range c.nodes {
			n.awaits(command)
		}
		for _, n := range c.nodes {
			n.erase()
		}
	}
	c.until(func() bool { return !slices.ContainsFunc(c.nodes, (*testNode).hasLog) })
}

func TestNewRaftDoesNotJoinTheRemainsOfADeletedRaft(t *testing.T) {
	c := newCluster(t, 2, 2).createAll()
	c.submit("old")
	first, late := c.nodes[0], c.nodes[1]
	late.start()
	first.erase()
	first.create(journalState{})
	first.awaitsReport("election")
	c.equal(first.hasLog(), false)
	late.erase()
	late.create(journalState{})
	c.submit("new")
	late.awaits("new")
}

func TestRenamedDirectoryKeepsItsLog(t *testing.T) {
	c := newCluster(t, 1, 1).createAll()
	n := c.nodes[0]
	c.submit("a")
	c.must(errors.Join(n.RemoveRaft(testID), os.Rename(n.dir, n.dir+"-backup")))
	n.mainDisk().registry.sweepNow(context.Background(), testID)
	n.start()
	n.mainDisk().registry.sweep()
	n.dir += "-backup"
	n.create(journalState{})
	n.awaits("a")

	n.start()
	c.must(os.RemoveAll(n.dir))
	n.mainDisk().registry.sweepNow(context.Background(), testID)
	c.equal(n.hasLog(), false)
}

func TestWrongDirectoriesAreRejected(t *testing.T) {
	c := newCluster(t, 1, 1).createAll()
	n, dir := c.nodes[0], c.nodes[0].dir
	c.submit("a")
	n.start()
	n.dir += "-typo"
	c.fails(n.CreateRaft(n.raftConfig(journalState{})), "its directory is "+dir)
	c.fails(n.CreateRaft(soleMember(testID, &journal{})), "another kind of Storage")
	n.dir, n.config.DataDir = dir, n.dir
	n.start()
	c.fails(n.CreateRaft(n.raftConfig(journalState{})), "use the right DataDir")
}

// writeOldLog writes entries of term 3 from index 1 onwards, in the format of tiglabs/raft.
func writeOldLog(n *testNode, commit uint64, commands ...string) (segment string) {
	entries := make([]proto.Entry, len(commands))
	for i, command := range commands {
		entries[i].Data = []byte(command)
	}
	return writeOldEntries(n, commit, entries...)
}

func writeOldEntries(n *testNode, commit uint64, entries ...proto.Entry) (segment string) {
	put := binary.BigEndian.AppendUint64
	var data []byte
	for i, old := range entries {
		entry := append(put(put([]byte{byte(old.Type)}, 3), uint64(i+1)), old.Data...)
		sum := crc32.Checksum(entry, crc32.MakeTable(crc32.Castagnoli))
		data = append(put(append(data, 1), uint64(len(entry))), entry...)
		data = binary.BigEndian.AppendUint32(data, (sum<<17|sum>>15)+0xa282ead8)
	}
	segment = filepath.Join(n.dir, "0000000000000001-0000000000000001.log")
	n.c.must(errors.Join(os.MkdirAll(n.dir, 0o755), os.WriteFile(segment, data, 0o644),
		os.WriteFile(filepath.Join(n.dir, "META"), put(put(put(nil, 3), commit), 1), 0o644)))
	return segment
}

func TestAdoptionContinuesTheIndexes(t *testing.T) {
	c := newCluster(t, 3, 3, func(config *Config) { config.AdoptLogs = true })
	stored := []journalState{{}, {commands: []string{"a"}, index: 2}, {commands: []string{"a", "b"}, index: 3}}
	for i, n := range c.nodes {
		writeOldLog(n, 3, []string{"", "a", "b", "", ""}[:3+i]...)
		n.create(stored[i])
		c.equal(n.journal.state().commands, []string{"a", "b"})
	}
	c.equal(c.submit("c") > 4, true)
	for i, n := range c.nodes {
		n.awaits("a", "b", "c")
		n.config.AdoptLogs = false
		n.start()
		n.create(stored[i])
		n.awaits("a", "b", "c")
	}
}

func TestUnsafeAdoptionIsRejected(t *testing.T) {
	c := newCluster(t, 1, 1)
	n := c.nodes[0]
	create := func(applied uint64) error { return n.CreateRaft(n.raftConfig(journalState{index: applied})) }
	writeOldLog(n, 1, "a", "b")
	c.fails(create(0), "set Config.AdoptLogs")
	n.config.AdoptLogs = true
	n.start()
	writeOldLog(n, 3, "a", "b")
	c.fails(create(0), "it ends at index 2")
	c.must(os.Truncate(writeOldLog(n, 2, "a", "b"), 40))
	c.fails(create(0), "corrupt record")
	writeOldLog(n, 2, "a", "b")
	c.must(create(0))
	n.awaits("a", "b")
}

func TestReplicasAdoptTheSameMembersWhetherOrNotTheyReplayAChange(t *testing.T) {
	c := newCluster(t, 2, 2, func(config *Config) { config.AdoptLogs = true })
	change := proto.ConfChange{Type: proto.ConfAddNode, Peer: c.peers[0]}
	for _, n := range c.nodes {
		writeOldEntries(n, 2, proto.Entry{Type: proto.EntryConfChange, Data: change.Encode()}, proto.Entry{Data: []byte("a")})
	}
	c.nodes[0].create(journalState{commands: []string{"a"}, index: 2})
	c.peers = c.peers[1:]
	c.nodes[1].create(journalState{})
	c.submit("b")
	for _, n := range c.nodes {
		n.awaits("a", "b")
		c.equal(n.GetPeers(testID), []uint64{1, 2})
	}
}

func TestRestoredBackupIsAdoptedWithAnEmptyDataDir(t *testing.T) {
	c := newCluster(t, 1, 1, func(config *Config) { config.AdoptLogs = true })
	n := c.nodes[0]
	writeOldLog(n, 1, "a")
	c.createAll().submit("lost")
	n.Stop()
	c.must(os.RemoveAll(n.dir))
	writeOldLog(n, 2, "a", "b")
	n.start()
	c.fails(n.CreateRaft(n.raftConfig(journalState{})), "an empty DataDir")
	n.Stop()
	c.must(os.RemoveAll(n.config.DataDir))
	n.start()
	n.create(journalState{})
	n.awaits("a", "b")
}
