//go:build cgo && linux

package raft

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"raftyard"
	"raftyard/tiglabs/raft/internal/oldlog"
	"raftyard/tiglabs/raft/proto"
	"raftyard/tiglabs/raft/storage/wal"
)

const settleFirst = "run the raft until it has a leader and this replica has caught up"

// exportSource converts one stopped replica to a log of tiglabs/raft. Every entry keeps its index and its term, whether
// or not it is committed, so that library's next election preserves all acknowledged writes.
type exportSource struct {
	id   uint64
	dir  oldDir
	log  *raftyard.StoredLog
	tail *tailFile
}

// logPrefix has the entries before those of the group. The state machine may not have stored their effects.
type logPrefix struct {
	oldlog.State
	each func(visit func(proto.Entry) error) error
}

// write passes the files of the log to store.
func (s exportSource) write(store func(name string, data []byte) error) (summary string, err error) {
	group, err := s.log.Group(s.id)
	if err != nil && !isAny(err, raftyard.ErrNoSuchGroup) {
		return "", err
	}
	prefix, err := s.prefix(group)
	if err != nil {
		return "", err
	}

	// The next term is one in which the replica has not voted.
	state := prefix.State
	state.Term = max(state.Term, group.Term) + 1
	state.Commit = max(state.Commit, group.CommitIndex)

	writer := oldlog.NewWriter(state.Base, wal.DefaultFileSize, store)
	last := state.Base.Index
	add := func(entry proto.Entry) error {
		last = entry.Index
		return writer.Append(entry)
	}
	if err := prefix.each(add); err != nil {
		return "", err
	}
	if err := s.eachEntry(group, add); err != nil {
		return "", err
	}

	summary = describeLog(state, last)
	if last == 0 {
		summary = "empty; if this replica has lost its data, start it only once its peers have a leader"
	}
	return summary, writer.Finish(state.Term, state.Commit)
}

func (s exportSource) prefix(group raftyard.StoredGroup) (logPrefix, error) {
	vote, err := s.dir.vote()
	if err != nil {
		return logPrefix{}, err
	}
	if group.LastIndex == 0 {
		return s.prefixWithoutGroup(vote)
	}

	// A lagging peer may need more of the old entries than the tail file has. Their files may have been deleted.
	base := oldlog.Position(group.Base)
	if vote.IsChosen && base == vote.Plan.Start() {
		if prefix, err := s.adoptedPrefix(vote); err == nil {
			return prefix, nil
		}
	}
	return s.tailPrefix(base)
}

func (s exportSource) prefixWithoutGroup(vote storedVote) (logPrefix, error) {
	switch {
	case vote.IsChosen && vote.HasEntries:
		// Only a replica that was removed can lack both a group and its old log.
		if prefix, err := s.adoptedPrefix(vote); err != errOldLogDeleted {
			return prefix, err
		}
	case vote.Accepted.Round > 0 && !vote.IsBystander:
		// Its peers may have applied entries because of this vote, which the old format cannot express.
		return logPrefix{}, errors.New("its adoption is incomplete; " + settleFirst + ", or delete it if it was removed")
	}

	log, err := oldlog.Open(string(s.dir))
	if err != nil {
		return logPrefix{}, err
	}
	each := func(visit func(proto.Entry) error) error { return log.Each(0, log.Last().Index, visit) }
	return logPrefix{log.State, each}, nil
}

func (s exportSource) adoptedPrefix(vote storedVote) (logPrefix, error) {
	log, err := s.dir.history(vote.Plan.End)
	if err != nil {
		return logPrefix{}, err
	}

	start := vote.Plan.Start()
	each := func(visit func(proto.Entry) error) error {
		if err := log.Each(0, vote.Plan.End.Index, visit); err != nil {
			return err
		}
		return visit(proto.Entry{Index: start.Index, Term: start.Term})
	}
	return logPrefix{oldlog.State{Term: max(log.Term, start.Term), Commit: start.Index, Base: log.Base}, each}, nil
}

// tailPrefix keeps the terms that the tail file has. Any other position gets the term of a later entry. This never
// makes different logs match, because the leader of that term had these same entries. However, a peer whose log ends at
// such a position can catch up from this replica only through a newer snapshot.
func (s exportSource) tailPrefix(base oldlog.Position) (logPrefix, error) {
	prefix := logPrefix{oldlog.State{Base: base}, func(func(proto.Entry) error) error { return nil }}
	if base.Index == 0 {
		return prefix, nil
	}
	tail, err := s.tail.open(base.Index - 1)
	if tail == nil {
		return prefix, err
	}

	first, err := tail.frames.next(frameEntry)
	if err != nil && err != io.EOF {
		tail.close()
		return prefix, err
	}

	isEmpty := err == io.EOF
	term := base.Term
	if first.index == tail.after+1 {
		term = termOf(first.data, base.Term)
	}
	if prefix.Base = (oldlog.Position{Index: tail.after, Term: term}); tail.after == 0 {
		prefix.Base.Term = 0
	}

	prefix.each = func(visit func(proto.Entry) error) error {
		defer tail.close()

		// The file may omit empty entries.
		next := tail.after + 1
		extend := func(index uint64, data []byte) (err error) {
			term = max(term, termOf(data, base.Term))

			for ; next <= min(index, base.Index) && err == nil; next++ {
				entry := proto.Entry{Index: next, Term: term}
				if next == index {
					entry, err = oldEntry(next, term, data)
				}
				err = errors.Join(err, visit(entry))
			}
			return err
		}

		if !isEmpty {
			if err := extend(first.index, first.data); err != nil {
				return err
			}
			if err := tail.frames.eachEntry(extend); err != nil {
				return err
			}
		}
		return extend(base.Index, nil)
	}
	return prefix, nil
}

func (s exportSource) eachEntry(group raftyard.StoredGroup, visit func(proto.Entry) error) error {
	pendingChanges := 0
	var members []raftyard.Member

	for next := group.Base.Index + 1; next <= group.LastIndex; {
		entries, err := s.log.Entries(s.id, next)
		if err != nil {
			return err
		}
		if len(entries) == 0 {
			return fmt.Errorf("entry %d is missing", next)
		}

		for _, stored := range entries {
			entry, err := oldEntry(stored.Index, stored.Term, payload(stored))
			if err = errors.Join(err, visit(entry)); err != nil {
				return err
			}
			if entry.Type == proto.EntryConfChange && entry.Index > group.CommitIndex {
				pendingChanges++
			}
			if stored.Membership != nil {
				members = stored.Membership.Members
			}
			next++
		}
	}

	return checkMembers(members, pendingChanges)
}

// checkMembers rejects the states of a membership change from which tiglabs/raft could not continue safely.
func checkMembers(members []raftyard.Member, pendingChanges int) error {
	if pendingChanges > 1 {
		return errors.New("it has several uncommitted membership changes, on which tiglabs/raft panics; " + settleFirst)
	}

	// That library lets every member vote. With one more voter, each majority still overlaps those that have committed.
	newcomers := slices.DeleteFunc(members, func(m raftyard.Member) bool { return m.Kind != raftyard.MemberCatchingUp })
	if len(newcomers) > 1 {
		return errors.New("several new members lack its entries, and could outvote it; let them catch up, or remove them")
	}
	return nil
}
