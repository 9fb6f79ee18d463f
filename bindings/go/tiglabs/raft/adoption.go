//go:build cgo && linux

package raft

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/internal/agreement"
	"raftyard/tiglabs/raft/internal/oldlog"
	"raftyard/tiglabs/raft/logger"
	"raftyard/tiglabs/raft/proto"
)

const (
	adoptionPauseMin = 10 * time.Millisecond
	adoptionPauseMax = time.Second
	// ballotDoublingsMax limits the growth of the time that a ballot may take.
	ballotDoublingsMax = 4

	replaceReplica = "delete its directory and the state machine's data, and create the replica again"
)

// adoption takes a replica from a log of tiglabs/raft to a group. It applies an entry that the old log does not know to
// be committed only after a majority has stored and chosen a plan with that entry.
type adoption struct {
	*replica
	files oldDir
	log   *oldlog.Log
	vote  storedVote
	// isBlank is set if the directory has no files of tiglabs/raft.
	isBlank bool
	// stored is the index from which the state machine would continue after a restart.
	stored uint64
	// changes are the membership changes that are not known to be committed.
	changes []proto.Entry
	// deadline is the time at which the replica stops waiting for the current ballot.
	deadline time.Time
	// problem is the last logged reason for waiting.
	problem string
}

// openAdoption reads the old log, and applies the entries that it knows to be committed.
func openAdoption(r *replica, vote storedVote) (_ *adoption, err error) {
	a := &adoption{replica: r, files: oldDir(r.dir), vote: vote, stored: r.config.Applied}
	a.isBlank = !a.files.has(oldlog.MetaName)
	if a.log, err = oldlog.Open(r.dir); err != nil {
		return nil, fmt.Errorf("%w; %s", err, replaceReplica)
	}

	// As in tiglabs/raft, an Applied of 0 stands for the start of the log, and the log prevails over an Applied beyond
	// its end. A peer may have the entries up to such an index, however, and then they are not applied twice.
	base := a.log.Base.Index
	last := a.log.Last().Index
	switch {
	case a.stored == 0:
		a.stored = base
	case a.stored < base:
		return nil, fmt.Errorf("it starts after index %d, but Applied is %d; pass the data's index", base, a.stored)
	case a.stored > last && !vote.IsChosen && (last == 0 || len(r.nodes()) == 1):
		opening{replica: r}.rewind(last)
		a.stored = last
	}

	if err := a.files.sync(); err != nil {
		return nil, err
	}
	r.machine.reset(a.stored)
	r.machine.replayEnd.Store(max(a.log.Commit, 1))

	return a, a.log.Each(a.stored, last, func(entry proto.Entry) error {
		if entry.Index <= a.log.Commit {
			return a.apply(entry)
		}
		if entry.Type == proto.EntryConfChange {
			a.changes = append(a.changes, entry)
		}
		return nil
	})
}

func (a *adoption) apply(entry proto.Entry) error {
	if entry.Type == proto.EntryConfChange {
		a.setNodes(changedNodes(a.nodes(), entry))
	}
	return a.machine.deliver(entry.Index, envelopeOf(entry))
}

func (a *adoption) setNodes(nodes []uint64) {
	a.peers.setMembers(&raftyard.Membership{Members: raftyard.Voters(nodes...)})
}

// isAlone reports whether run needs no peer.
func (a *adoption) isAlone() bool {
	plan := a.ownPlan(nil)
	node := a.host.config.NodeID
	return slices.Equal(plan.Voters, []uint64{node}) && slices.Contains(plan.Members, node)
}

// run returns false if the replica must be created like a new replica. It calls onTick periodically while it waits.
func (a *adoption) run(onTick func()) (exists bool, err error) {
	a.replica.adoption = nil
	a.extendDeadline()

	for delay := adoptionPauseMin; a.ctx.Err() == nil; delay = min(2*delay, adoptionPauseMax) {
		a.exchange.publish(a.report())
		_, peers := a.exchange.reports()
		view := a.view(peers)
		a.askPeers(view)

		next := view.Next()
		switch {
		case a.vote.IsChosen && a.mayStart(peers):
			return a.start()
		case a.isNew(view, next, peers):
			a.exchange.publish(adoptionReport{Abstains: true})
			return false, nil
		case next != a.vote.Vote:
			if err := a.cast(next, peers); err != nil {
				return false, err
			}
			if next == a.vote.Vote {
				delay = adoptionPauseMin
				continue
			}
		case view.IsOverdue:
			a.warn(missingMajority(view.Own.Voters, peers))
		}

		select {
		case <-a.ticks:
			onTick()
		case <-a.changed:
		case <-time.After(delay):
		case <-a.ctx.Done():
		}
	}
	return false, context.Cause(a.ctx)
}

func (a *adoption) report() adoptionReport {
	report := agreement.Report{Vote: a.vote.Vote, Last: a.log.Last(), Term: a.log.Term, Commit: a.commit()}
	report.IsBlank = a.isBlank
	return adoptionReport{Report: report, HasEntries: a.vote.HasEntries}
}

func (a *adoption) commit() uint64 { return max(a.log.Commit, a.stored) }

func (a *adoption) view(peers map[uint64]adoptionReport) agreement.View {
	own := a.host.config.NodeID
	reports := map[uint64]agreement.Report{own: a.report().Report}
	for node, peer := range peers {
		if !peer.Abstains {
			reports[node] = peer.Report
		}
	}
	return agreement.View{Node: own, Reports: reports, Own: a.ownPlan(reports), IsOverdue: time.Now().After(a.deadline)}
}

func (a *adoption) ownPlan(reports map[uint64]agreement.Report) agreement.Plan {
	plan := agreement.Plan{End: a.log.Last(), Members: a.nodes(), Voters: a.nodes()}
	for _, change := range a.changes {
		plan.Voters = plan.Members
		plan.Members = changedNodes(plan.Members, change)
	}

	// This replica's removal is uncommitted if the only other voter lacks it. That voter may need a snapshot, which
	// only this replica could send, so the plan ends before the removal.
	if len(plan.Voters) == 2 && len(plan.Members) == 1 {
		removal := a.changes[len(a.changes)-1].Index
		if remaining, ok := reports[plan.Members[0]]; ok && remaining.Last.Index < removal {
			plan.End = a.log.At(removal - 1)
			plan.Members = plan.Voters
		}
	}
	return plan
}

func (a *adoption) askPeers(view agreement.View) {
	nodes := append(slices.Clone(view.Own.Voters), view.Own.Members...)
	for node, report := range view.Reports {
		nodes = append(nodes, node)
		if report.Plan != nil {
			nodes = append(nodes, report.Plan.Voters...)
		}
	}

	slices.Sort(nodes)
	for _, node := range slices.Compact(nodes) {
		if node != view.Node {
			a.exchange.ask(a.replica, node)
		}
	}
}

// isNew reports whether the replica has no data, and has no part in an adoption by its peers.
func (a *adoption) isNew(view agreement.View, next agreement.Vote, peers map[uint64]adoptionReport) bool {
	if a.commit() > 0 || a.vote.Promised.Round > 0 || a.vote.IsChosen {
		return false
	}
	if next.IsChosen {
		// A replica with an empty directory may have been a member of the group, and forgotten its votes.
		return a.isBlank
	}

	hasStarted := slices.ContainsFunc(view.Own.Voters, func(node uint64) bool { return peers[node].Abstains })
	hasData := slices.ContainsFunc(view.Own.Voters, func(node uint64) bool { return view.Reports[node].Last.Index > 0 })
	isEmpty := func(report agreement.Report) bool { return report.Last.Index == 0 }
	return hasStarted || !hasData && view.HasMajority(view.Own.Voters, isEmpty)
}

// cast stores the entries of a vote's plan, and then the vote. It keeps the current vote if it must be called again.
func (a *adoption) cast(next agreement.Vote, peers map[uint64]adoptionReport) (err error) {
	vote := storedVote{Vote: next, HasEntries: a.vote.HasEntries}
	vote.IsBystander = next.Plan != nil && !slices.Contains(next.Plan.Voters, a.host.config.NodeID)

	if plan := next.Plan; next.IsChosen && a.commit() > plan.End.Index {
		return fmt.Errorf("it has committed index %d, but the log of the majority ends at index %d; keep a copy, "+
			"because the others have lost writes, then %s", a.commit(), plan.End.Index, replaceReplica)
	}

	if plan := next.Plan; plan != nil && (a.vote.Plan == nil || plan.End != a.vote.Plan.End) {
		vote.HasEntries, err = a.obtain(plan.End, peers)
	}
	if err == nil {
		err = writeJSON(a.files.path(voteName), vote)
	}
	if err != nil && a.isAlone() {
		return err
	}
	if err != nil {
		a.warn(err)
		return nil
	}

	a.vote = vote
	a.extendDeadline()
	return nil
}

// obtain stores the entries up to end. It returns false if the peers have truncated entries that this replica lacks.
// A snapshot is the last resort, because some state machines send empty snapshots and rely on the log.
func (a *adoption) obtain(end oldlog.Position, peers map[uint64]adoptionReport) (bool, error) {
	if a.log.Contains(end) {
		return true, nil
	}

	var failure error
	isTruncated := false
	for node, peer := range peers {
		hasVoted := peer.Plan != nil && peer.Plan.End == end
		if hasEntries := hasVoted && peer.HasEntries || peer.Last == end; !hasEntries {
			// A peer with a better log may be able to send the entries once it has caught up itself.
			if !hasVoted && peer.Last.IsAfter(a.log.Last()) && time.Now().Before(a.deadline) {
				failure = fmt.Errorf("node %d is still catching up", node)
			}
			continue
		}

		err := fetchOldEntries(a.replica, node, a.log, min(a.commit(), a.log.Last().Index), end)
		if err == nil {
			_, err = a.files.complete(a.log, end)
		}
		switch err {
		case nil:
			return true, nil
		case errTruncated:
			isTruncated = true
		default:
			failure = fmt.Errorf("node %d cannot send the missing entries: %w; if this persists, %s", node, err, replaceReplica)
		}
	}

	if failure == nil && !isTruncated {
		failure = errors.New("no running peer has the missing entries; start the other nodes")
	}
	return false, failure
}

// mayStart makes a removed replica wait until a member knows the plan, because applications delete such a replica.
func (a *adoption) mayStart(peers map[uint64]adoptionReport) bool {
	return slices.ContainsFunc(a.vote.Plan.Members, func(node uint64) bool {
		return node == a.host.config.NodeID || peers[node].IsChosen
	})
}

// start brings the state machine to the end of the chosen plan, and creates the group there.
func (a *adoption) start() (exists bool, err error) {
	defer a.host.delayStop()()
	plan := a.vote.Plan
	logger.Info("raft %d: adopting %s after index %d, with the nodes %v", a.config.ID, a.dir, plan.End.Index, plan.Members)

	position := slices.Index(plan.Members, a.host.config.NodeID)
	if a.vote.HasEntries && (position >= 0 || !a.isBlank) {
		if err := a.catchUp(plan); err != nil {
			return false, err
		}
	}

	if position >= 0 && a.vote.HasEntries {
		a.machine.reset(plan.Start().Index)
		config := raftyard.GroupConfig{Members: raftyard.Voters(plan.Members...)}
		return true, retry(a.ctx, func() error { return a.group.Adopt(a.host.ctx, config, raftyard.Position(plan.Start())) })
	}

	// The replica starts with an empty log, and receives a snapshot once it is a member.
	a.setNodes(plan.Members)
	if err := a.machine.Destroy(); err != nil || position < 0 {
		return false, err
	}
	return true, retry(a.ctx, func() error { return a.group.Join(a.host.ctx, uint64(position+1)) })
}

// catchUp applies the rest of the plan. The tail file gets all entries that the state machine has not stored.
func (a *adoption) catchUp(plan *agreement.Plan) error {
	history, err := a.files.complete(a.log, plan.End)
	if err != nil {
		return err
	}

	var peers []byte
	if a.config.Applied < a.stored {
		peers, _ = json.Marshal(a.peers.list()) // This type always has an encoding.
	}
	err = a.machine.tail.write(a.stored, peers, func(visit entryVisitor) (uint64, error) {
		store := func(entry proto.Entry) error { return visit(entry.Index, withTerm(envelopeOf(entry), entry.Term)) }
		return plan.Start().Index, history.Each(a.stored, plan.End.Index, store)
	})
	if err != nil {
		return err
	}

	return history.Each(a.commit(), plan.End.Index, a.apply)
}

// extendDeadline waits longer with each ballot, so that competing replicas on slow disks eventually let one finish.
func (a *adoption) extendDeadline() {
	wait := max(a.host.config.electionTimeout(), time.Second) << min(a.vote.Promised.Round, ballotDoublingsMax)
	a.deadline = time.Now().Add(wait + rand.N(wait))
}

func missingMajority(voters []uint64, peers map[uint64]adoptionReport) error {
	for _, node := range voters {
		if peers[node].Abstains {
			return fmt.Errorf("node %d runs the raft without the old log; start all other nodes, and if this replica "+
				"still waits while they have a leader, %s", node, replaceReplica)
		}
	}
	return fmt.Errorf("it needs a majority of the nodes %v with their old logs; start them with AdoptLogs, or call "+
		"RemoveRaftForce for those that are lost", voters)
}

func (a *adoption) warn(err error) {
	if err.Error() != a.problem && a.ctx.Err() == nil {
		a.problem = err.Error()
		logger.Warn("raft %d is not adopted yet: %v", a.config.ID, err)
	}
}

// changedNodes returns the sorted members after a membership change.
func changedNodes(nodes []uint64, entry proto.Entry) []uint64 {
	var change proto.ConfChange
	change.Decode(entry.Data)

	i, isMember := slices.BinarySearch(nodes, change.Peer.ID)
	switch {
	case change.Type == proto.ConfAddNode && !isMember && change.Peer.ID != 0:
		return slices.Insert(slices.Clone(nodes), i, change.Peer.ID)
	case change.Type == proto.ConfRemoveNode && isMember:
		return slices.Delete(slices.Clone(nodes), i, i+1)
	}
	return nodes
}
