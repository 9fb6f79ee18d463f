//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"raftyard"
	"raftyard/tiglabs/raft/internal/agreement"
	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/internal/oldlog"
	"raftyard/tiglabs/raft/proto"
)

func (n *testNode) export(config ExportConfig) error {
	var reports []DirReport
	config.DataDir = n.config.DataDir
	if err := ExportLogs(config, func(report DirReport) { reports = append(reports, report) }); err != nil {
		return fmt.Errorf("%w: %v", err, reports)
	}
	return nil
}

// exported checks that the directory has only files of tiglabs/raft, and returns their commands and changes.
func (n *testNode) exported() (contents []string) {
	n.c.Helper()
	files, err := os.ReadDir(n.dir)
	n.c.must(err)
	for _, file := range files {
		if name := file.Name(); name != oldlog.MetaName && !oldlog.IsSegment(name) {
			n.c.Fatal("the export has left", name)
		}
	}

	log, err := oldlog.Open(n.dir)
	n.c.must(err)
	n.c.must(log.Each(0, log.Last().Index, func(entry proto.Entry) error {
		var change proto.ConfChange
		if change.Decode(entry.Data); entry.Type == proto.EntryConfChange {
			contents = append(contents, fmt.Sprint(change.Type, change.Peer.ID))
		} else if len(entry.Data) > 0 {
			contents = append(contents, string(entry.Data))
		}
		return nil
	}))
	return slices.Compact(contents)
}

func (c *cluster) listFiles(roots ...string) (files []string) {
	for _, root := range roots {
		c.must(filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
			if err == nil && !info.IsDir() {
				files = append(files, fmt.Sprint(path, info.Size(), info.ModTime()))
			}
			return err
		}))
	}
	return files
}

func (c *cluster) copyFiles(from, to string) {
	c.must(filepath.WalkDir(from, func(path string, file fs.DirEntry, err error) error {
		target := filepath.Join(to, strings.TrimPrefix(path, from))
		if err != nil || file.IsDir() {
			return errors.Join(err, os.MkdirAll(target, 0o755))
		}

		data, err := os.ReadFile(path)
		return errors.Join(err, os.WriteFile(target, data, 0o644))
	}))
}

func TestExportedLogsAreAdoptedAgain(t *testing.T) {
	c := newCluster(t, 3, 3, adopting)
	for i, n := range c.nodes {
		n.hadLog(0, 0, oldCommands(1, "a", "b")[:min(1+i, 2)])
	}
	c.createAll().submit("c")
	c.nodes[0].awaits("a", "b", "c")
	c.nodes[0].Stop()
	c.submit("d")

	for _, n := range c.nodes {
		n.Stop()
		c.must(n.export(ExportConfig{}))
	}
	c.equal(c.nodes[0].exported(), []string{"a", "b", "c"})
	c.equal(c.nodes[1].exported(), []string{"a", "b", "c", "d"})

	for _, n := range c.nodes {
		n.start()
	}
	c.createAll().submit("e")
	for _, n := range c.nodes {
		n.awaits("a", "b", "c", "d", "e")
	}
}

func TestExportKeepsChangesAndEntriesThatAreNotKnownToBeCommitted(t *testing.T) {
	c := newCluster(t, 2, 1, calm).createAll()
	n := c.nodes[0]
	large := strings.Repeat("x", MB)
	c.grow()
	index := c.submit(large, "a")

	c.nodes[1].Stop()
	n.Submit(testID, []byte("pending"))
	r := n.host.(*host).replica(testID)
	c.until(func() bool {
		status, _ := r.status()
		return status.DurableIndex > index
	})
	term := n.Status(testID).Term
	n.Stop()

	c.must(n.export(ExportConfig{}))
	c.equal(n.exported(), []string{"ConfAddNode 2", large, "a", "pending"})
	log, err := oldlog.Open(n.dir)
	c.must(err)
	c.equal(log.State, oldlog.State{Term: term + 1, Commit: index})
}

func TestExportOfARenamedDirectoryWithoutOldFilesStartsAtApplied(t *testing.T) {
	c := newCluster(t, 1, 1, adopting)
	n := c.nodes[0]
	n.hadLog(0, 3, oldCommands(1, "a", "", "b"))
	n.create(journalState{commands: []string{"a"}, index: 1})
	c.submit("c")
	n.Stop()

	c.must(oldDir(n.dir).removeOldLog())
	c.must(os.Rename(n.dir, n.dir+"-backup"))
	n.dir += "-backup"
	c.must(n.export(ExportConfig{}))
	c.equal(n.exported(), []string{"b", "c"})
}

func TestExportWaitsForAMissingDiskAndAMovedDirectory(t *testing.T) {
	c := newCluster(t, 1, 1, adopting)
	n := c.nodes[0]
	disk := n.useNewDisk()
	c.createAll().submit("a")
	n.Stop()

	c.must(os.Rename(disk, disk+"-unmounted"))
	c.fails(n.export(ExportConfig{}), "mount or repair its disk")
	c.must(os.Rename(disk+"-unmounted", disk))

	moved := filepath.Join(disk, "far", "away")
	c.must(os.Mkdir(filepath.Dir(moved), 0o755))
	c.must(os.Rename(n.dir, moved))
	n.dir = moved
	c.fails(n.export(ExportConfig{}), "its directory was moved")
	c.must(n.export(ExportConfig{Search: []string{disk}}))
	c.equal(n.exported(), []string{"a"})

	n.start()
	c.createAll().submit("b")
	n.awaits("a", "b")
}

func TestExportIgnoresADecommissionedDisk(t *testing.T) {
	c := newCluster(t, 1, 1)
	n := c.nodes[0]
	disk := n.useNewDisk()
	c.createAll().submit("a")
	r := n.host.(*host).replica(testID)

	c.must(os.RemoveAll(n.dir))
	c.must(n.RemoveRaft(testID))
	c.until(func() bool { return r.host.ledger.entry(testID).Log == 0 })
	n.Stop()

	c.must(os.RemoveAll(disk))
	c.must(n.export(ExportConfig{}))
}

func TestVoteOfAFormerMemberDoesNotPreventItsExport(t *testing.T) {
	c := newCluster(t, 2, 2, adopting)
	n := c.nodes[0]
	n.hadLog(0, 1, oldCommands(1, "a"))
	n.create(journalState{})

	ballot := agreement.Ballot{Round: 1, Node: 2}
	plan := &agreement.Plan{End: oldlog.Position{Index: 1, Term: 1}, Term: 2, Voters: []uint64{2, 3}}
	former := &adoption{replica: n.host.(*host).replica(testID), files: oldDir(n.dir)}
	former.vote.Plan = plan
	c.must(former.cast(agreement.Vote{Promised: ballot, Accepted: ballot, Plan: plan}, nil))
	n.Stop()

	c.must(n.export(ExportConfig{}))
	c.equal(n.exported(), []string{"a"})
}

func TestExportRejectsMembersThatTheOriginalWouldMishandle(t *testing.T) {
	c := newCluster(t, 0, 0)
	newcomer := raftyard.Member{Kind: raftyard.MemberCatchingUp}

	c.must(checkMembers(append(raftyard.Voters(1), newcomer), 1))
	c.fails(checkMembers(append(raftyard.Voters(1), newcomer, newcomer), 0), "could outvote it")
	c.fails(checkMembers(nil, 2), "several uncommitted")
}

func TestInterruptedExportIsCompletedByTheNext(t *testing.T) {
	c := newCluster(t, 1, 1, adopting)
	n := c.nodes[0]
	var commands []string

	for done, total := 0, 1; done <= total; done++ {
		commands = append(commands, fmt.Sprint(done))
		c.createAll().submit(commands[done])
		n.Stop()

		first := &export{config: ExportConfig{DataDir: n.config.DataDir}, results: tally{report: func(DirReport) {}}}
		c.must(first.prepare())
		steps := first.steps()
		total = len(steps)
		for _, step := range steps[:done] {
			c.must(step())
		}
		first.close()

		if done > 0 && done < total {
			n.start()
			c.fails(n.CreateRaft(n.raftConfig(journalState{})), "repeat raftyard-tiglabs export")
			n.Stop()
		}
		if !oldDir(n.dir).has(fenceName) {
			// From here on, tiglabs/raft can run and append entries.
			c.must(oldDir(n.dir).removeOldLog())
			commands[done] += " and more"
			n.hadLog(0, 0, oldCommands(1, commands...))
		}

		c.must(n.export(ExportConfig{}))
		c.equal(n.exported(), commands)
		n.start()
	}
}

func TestRejectedExportAndDryRunChangeNothing(t *testing.T) {
	c := newCluster(t, 1, 1, adopting).createAll()
	n := c.nodes[0]
	c.submit("a")
	c.equal(oldDir(n.dir).has(fenceName), true)
	c.fails(n.export(ExportConfig{SkipFailed: true}), "stop its node")

	waiting := *n
	waiting.dir += "-waiting"
	config := waiting.raftConfig(journalState{})
	config.ID++
	config.Peers = []proto.Peer{{ID: 1}, {ID: 2}}
	c.must(n.CreateRaft(config))
	n.Stop()

	before := c.listFiles(n.config.DataDir, n.dir)
	c.must(n.export(ExportConfig{DryRun: true}))
	c.must(writeJSON(oldDir(waiting.dir).path(voteName), agreement.Vote{Accepted: agreement.Ballot{Round: 1, Node: 2}}))
	c.fails(n.export(ExportConfig{DryRun: true}), "its adoption is incomplete")
	c.fails(n.export(ExportConfig{}), "1 of 2 directories have failed")
	c.equal(c.listFiles(n.config.DataDir, n.dir), before)

	c.must(n.export(ExportConfig{SkipFailed: true}))
	c.equal(n.exported(), []string{"a"})
	c.equal(oldDir(waiting.dir).has(fenceName), true)
}

func TestExportMovesNothingInADirectoryThatIsNotADataDir(t *testing.T) {
	c := newCluster(t, 0, 0)

	for _, name := range []string{"rafts", "ledger", "exported-volumes"} {
		n := &testNode{c: c, config: Config{DataDir: t.TempDir()}}
		n.dir = filepath.Join(n.config.DataDir, name, "1")
		n.hadLog(0, 1, oldCommands(1, "a"))
		c.must(os.WriteFile(filepath.Join(n.config.DataDir, "log"), nil, 0o644))
		before := c.listFiles(n.config.DataDir)

		c.fails(n.export(ExportConfig{SkipFailed: true}), "is not the DataDir")
		c.equal(c.listFiles(n.config.DataDir), before)
	}
}

func TestExportContinuesAfterAnyFileOfTheDataDirWasRetired(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	n.Stop()

	retired, err := os.MkdirTemp(n.config.DataDir, retiredPrefix)
	c.must(err)
	for _, name := range serverFiles {
		c.must(ignoreMissing(os.Rename(filepath.Join(n.config.DataDir, name), filepath.Join(retired, name))))
		c.must(n.export(ExportConfig{DryRun: true}))
	}
}

func TestDiskIsExportedAfterTheDataDirWasEmptied(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	n.useNewDisk()
	c.createAll().submit("a")
	home := n.host.(*host).replica(testID).disk.home
	n.Stop()

	n.config.DataDir = filepath.Dir(home)
	c.fails(n.export(ExportConfig{}), "is the log of one disk")

	n.config.DataDir = t.TempDir()
	c.fails(n.export(ExportConfig{}), "is not the DataDir")

	link := filepath.Join(t.TempDir(), "link")
	c.must(os.Symlink(home, link))
	c.must(n.export(ExportConfig{Search: []string{link}}))
	c.equal(n.exported(), []string{"a"})
}

// RAFTYARD_DATA_DIR=~/.raftyard gives DataDir such a path.
func TestExportOfADataDirInsideADirectoryNamedLikeARoot(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments)
	n := c.nodes[0]
	root := filepath.Join(c.newDisk(), layout.RootName)
	n.Stop()
	n.config.DataDir = filepath.Join(root, "node-1")
	n.start()
	c.createAll().submit("a")
	n.Stop()

	c.must(n.export(ExportConfig{DryRun: true}))

	// Another server keeps the log of this disk in the same directory.
	c.must(os.Mkdir(filepath.Join(root, layout.HomeName(2, 1)), 0o755))
	n.config.DataDir = root
	c.must(n.export(ExportConfig{}))
	c.equal(n.exported(), []string{"a"})
}

func TestExportRejectsAnOutdatedCopyOfTheDataDir(t *testing.T) {
	c := newCluster(t, 1, 1, smallSegments).createAll()
	n := c.nodes[0]
	c.submit("a")
	n.Stop()

	backup := *n
	backup.config.DataDir = t.TempDir()
	c.copyFiles(n.config.DataDir, backup.config.DataDir)

	n.start()
	c.createAll().submit("b")
	n.Stop()
	c.fails(backup.export(ExportConfig{}), "last ran with the log in "+n.config.DataDir)

	moved := filepath.Join(t.TempDir(), "moved")
	c.must(os.Rename(n.config.DataDir, moved))
	n.config.DataDir = moved
	c.must(n.export(ExportConfig{}))
	c.equal(n.exported(), []string{"a", "b"})
}

func TestExportKeepsTheTermsOfTheEntriesInTheTailFile(t *testing.T) {
	c := newCluster(t, 1, 1, adopting, smallSegments)
	n := c.nodes[0]
	n.hadLog(0, 4, oldCommands(1, "a", "b"), oldCommands(2, "", "c"))
	n.create(journalState{commands: []string{"a"}, index: 1})
	n.Stop()

	c.must(oldDir(n.dir).removeOldLog())
	c.must(n.export(ExportConfig{}))

	log, err := oldlog.Open(n.dir)
	c.must(err)
	c.equal(log.Base, oldlog.Position{Index: 1, Term: 1})
	c.equal(log.TermEnds(0)[:2], []oldlog.Position{{Index: 2, Term: 1}, {Index: 4, Term: 2}})
}

func TestExportKeepsTheTermsOfTheEntriesThatCameWithASnapshot(t *testing.T) {
	c := newCluster(t, 2, 1, calm, smallSegments)
	stored := journalState{commands: []string{"a"}}
	c.prepare = func(_ *testNode, j *journal) {
		j.onSnapshot = func() (proto.Snapshot, error) { return snapshotOf(stored), nil }
	}

	first := c.nodes[0]
	stored.index = c.createAll().submit("a")
	index := c.submit("b")
	first.truncateTo(stored.index)
	first.start()
	first.create(stored)
	c.submit("c")
	c.grow()
	c.nodes[1].awaits("a", "b", "c")

	var positions []oldlog.Position
	for _, n := range c.nodes {
		n.Stop()
		c.must(n.export(ExportConfig{}))
		log, err := oldlog.Open(n.dir)
		c.must(err)
		positions = append(positions, log.At(index))
	}
	c.equal(positions[1], positions[0])
}

func TestCheckListsEveryFaultyLogAndChangesNothing(t *testing.T) {
	c := newCluster(t, 0, 0)
	root := t.TempDir()
	write := func(name string, commit uint64) []string {
		n := &testNode{c: c, dir: filepath.Join(root, "disk", name)}
		n.hadLog(0, commit, oldCommands(1, "a", "b", "c", "d", "e"))
		segments, err := oldlog.Segments(n.dir)
		c.must(err)
		return segments
	}
	c.must(os.Truncate(write("corrupt", 1)[0], 40))
	c.must(os.Remove(write("gap", 1)[1]))
	write("intact", 1)
	c.must(os.Truncate(write(filepath.Join("intact", draftName), 1)[0], 40))
	write("short", 6)
	c.must(os.Symlink(root, filepath.Join(root, "loop")))

	before := c.listFiles(root)
	failures := map[string]error{}
	err := CheckLogs([]string{root}, func(report DirReport) { failures[filepath.Base(report.Dir)] = report.Err })

	c.fails(err, "3 of 4 directories")
	c.fails(failures["corrupt"], "corrupt record")
	c.fails(failures["gap"], "entry 3 is missing")
	c.fails(failures["short"], "it ends at index 5")
	c.equal(c.listFiles(root), before)
}
