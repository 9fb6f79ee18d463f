//go:build cgo && linux

package raft

import (
	"context"
	"fmt"
	"os"

	"raftyard/tiglabs/raft/internal/agreement"
	"raftyard/tiglabs/raft/internal/oldlog"
)

// opening connects a replica to its log, which it reopens, adopts or prepares to create.
type opening struct {
	*replica
	slot *slot
}

// open returns false if the group must still be created. It uses the host's context for requests that change the group,
// so that none of them outlives the slot's lock.
func (o opening) open() (exists bool, err error) {
	if err := oldDir(o.dir).checkNoExport(); err != nil {
		return false, err
	}
	exists, adopts, err := o.claim()
	if err != nil {
		return false, err
	}
	if err := o.bindings.load(); err != nil {
		return false, err
	}

	o.disk.attached.Store(o.config.ID, o.replica)
	priority := min(o.peers.peer(o.host.config.NodeID).Priority, 254)
	if err := o.group.SetOption("election_priority", fmt.Sprint(priority)); err != nil {
		return false, err
	}

	switch err = o.startAdoption(exists, adopts); {
	case err != nil:
		return false, err
	case exists:
		return o.openExisting()
	case o.adoption == nil:
		o.rewind(0)
		o.survey.isWaiting.Store(true)
	case o.adoption.isAlone():
		return o.adoption.run(func() {})
	}
	return false, nil
}

func (o opening) openExisting() (exists bool, err error) {
	switch isBlank, err := o.isBlank(); {
	case err != nil:
		return false, err
	case isBlank:
		return o.openBlank()
	}
	return true, o.reopen()
}

// claim checks the directory against the log. A directory without a marker asks for an empty log, and needs link.
func (o opening) claim() (exists, adopts bool, err error) {
	exists, matches, err := o.slot.check(o.ctx, o.dir)
	if err != nil {
		return false, false, err
	}
	if exists && matches {
		return true, false, o.slot.bind(o.dir, o.slot.Token)
	}
	if matches && oldDir(o.dir).has(voteName) {
		o.unlinkedToken = o.slot.Token
		return false, true, nil
	}
	var segments []string
	if o.dir != "" {
		segments, err = oldlog.Segments(o.dir)
	}
	switch adopts = len(segments) > 0; {
	case err != nil:
	case adopts && (exists || o.slot.WasDeleted):
		err = fmt.Errorf("%s has log files of tiglabs/raft, but this node has already run the raft; after an "+
			"interrupted export, repeat raftyard-tiglabs export; if you have restored all nodes from a backup, start each "+
			"with an empty DataDir; otherwise, delete the directory and the state machine's data", o.dir)
	case adopts && !o.host.config.AdoptLogs:
		err = fmt.Errorf("%s has log files of tiglabs/raft; to continue from them, stop all old nodes and set "+
			"Config.AdoptLogs or RAFTYARD_ADOPT_LOGS=1", o.dir)
	case exists:
		err = o.slot.delete(o.host.ctx)
	default:
		err = o.slot.tail.remove()
	}
	if err != nil {
		return false, false, err
	}
	if matches {
		o.unlinkedToken = o.slot.Token
		return false, adopts, nil
	}

	o.unlinkedToken = o.proposals.nonce | 1
	return false, adopts, oldDir(o.dir).removeAdoption()
}

// link makes the record and the marker of a new replica durable. The replica must not vote or have a group until then.
// CreateRaft usually does not wait for it, so that consecutive calls share their syncs.
func (o opening) link() error {
	if o.unlinkedToken == 0 {
		return nil
	}

	// The application may delete the directory as soon as RemoveRaft has returned.
	o.linking.Lock()
	defer o.linking.Unlock()
	if err := context.Cause(o.ctx); err != nil {
		return err
	}

	// The application may have renamed the directory since CreateRaft has returned.
	dir := currentPath(o.unlinkedDir)
	err := o.slot.bindNew(dir, o.unlinkedToken)
	if err == nil {
		err = oldDir(dir).fence()
	}

	// The next attempt uses the new path, so the missing old path is not a permanent error.
	if ignoreMissing(err) == nil && currentPath(o.unlinkedDir) != dir {
		return fmt.Errorf("%s was renamed while its marker was written", dir)
	}
	if err != nil {
		return err
	}

	o.unlinkedToken = 0
	o.closeUnlinkedDir()
	return nil
}

func (o opening) closeUnlinkedDir() {
	if o.unlinkedDir != nil {
		o.unlinkedDir.Close()
		o.unlinkedDir = nil
	}
}

// startAdoption sets replica.adoption if the replica must agree with its peers before it has a group. While logs are
// adopted, that includes a replica with an empty directory, because its peers may need it for their majority.
func (o opening) startAdoption(exists, hasOldLog bool) error {
	files := oldDir(o.dir)
	vote, err := files.vote()
	if err != nil {
		return err
	}

	mayVote := o.host.config.AdoptLogs && o.dir != "" && !o.slot.WasDeleted || files.has(voteName)
	if !exists && (hasOldLog || mayVote) {
		if err := o.slot.bindNew(o.dir, o.unlinkedToken); err != nil {
			return err
		}
		o.unlinkedToken = 0

		if o.adoption, err = openAdoption(o.replica, vote); err != nil {
			return fmt.Errorf("the log in %s cannot be adopted: %w", o.dir, err)
		}
		return files.fence()
	}

	report := agreement.Report{Vote: vote.Vote}
	o.exchange.publish(adoptionReport{Report: report, HasEntries: vote.HasEntries, Abstains: !vote.IsChosen})

	if exists {
		// A full disk must not keep an existing replica from starting.
		files.fence()
		return nil
	}

	if o.dir == "" {
		return nil
	}

	// CreateRaft cannot return the errors of link, so it checks for their usual causes.
	if err := files.checkWritable(); err != nil {
		return fmt.Errorf("%s: %w", o.dir, err)
	}
	o.unlinkedDir, err = os.Open(o.dir)
	return err
}
