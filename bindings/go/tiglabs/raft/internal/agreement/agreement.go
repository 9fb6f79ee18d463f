// Package agreement chooses the entry at which the replicas of a stopped tiglabs/raft continue. It performs no I/O.
//
// The replicas run single-decree Paxos by exchanging their reports, which may be lost, repeated or outdated. A replica
// must store its Vote before it reports that vote.
//
// A new plan is the proposer's own log, and needs a majority whose logs are not more up to date. This is Raft's
// election rule, so every plan has all committed entries. A log has at most one uncommitted membership change. The
// voters of every plan are therefore the members just before or just after the last committed change, and any two
// majorities of these sets overlap.
package agreement

import (
	"slices"

	"raftyard/tiglabs/raft/internal/oldlog"
)

// Plan is the state from which a raft continues.
type Plan struct {
	// End is the last entry of tiglabs/raft.
	End oldlog.Position
	// Term is above the term of every old entry, even on replicas that have not taken part.
	Term uint64
	// Members are the nodes after End. Voters omit the last change, unless that change is known to be committed.
	Members, Voters []uint64
}

// Start returns the position of an empty entry after End, like the entry with which a leader starts its term.
func (p *Plan) Start() oldlog.Position { return oldlog.Position{Index: p.End.Index + 1, Term: p.Term} }

// Ballot is one node's attempt to get a plan chosen.
type Ballot struct{ Round, Node uint64 }

func (b Ballot) isAfter(other Ballot) bool {
	return b.Round > other.Round || b.Round == other.Round && b.Node > other.Node
}

// Vote is the durable state of a replica.
type Vote struct {
	Promised, Accepted Ballot
	// Plan is the accepted or chosen plan, or nil.
	Plan     *Plan
	IsChosen bool
}

// Report describes a replica to its peers.
type Report struct {
	Vote
	// Last and Term are those of the old log.
	Last oldlog.Position
	Term uint64
	// Commit is the highest index that the replica knows to be committed, or has applied.
	Commit uint64
	// IsBlank is set if the replica has no old files, so that it may have lost entries.
	IsBlank bool
}

// View is the knowledge of one replica.
type View struct {
	Node uint64
	// Reports includes the replica's own current report.
	Reports map[uint64]Report
	// Own is the plan that the replica would propose, without a term.
	Own Plan
	// IsOverdue lets the replica start a ballot although it should wait for another replica.
	IsOverdue bool
}

// Next returns the replica's next vote, or its current vote if it must wait.
func (v View) Next() Vote {
	vote := v.Reports[v.Node].Vote
	if vote.IsChosen {
		return vote
	}
	if plan := v.chosen(); plan != nil {
		vote.Plan = plan
		vote.IsChosen = true
		return vote
	}

	for _, report := range v.Reports {
		if report.Promised.isAfter(vote.Promised) {
			vote.Promised = report.Promised
		}
	}

	if vote.Accepted != vote.Promised {
		if plan := v.proposal(vote.Promised); plan != nil {
			return Vote{Promised: vote.Promised, Accepted: vote.Promised, Plan: plan}
		}
	}

	isFirst := vote.Promised == Ballot{} && v.isBest()
	if (isFirst || v.IsOverdue) && v.choose(func(Report) bool { return true }) != nil {
		vote.Promised = Ballot{vote.Promised.Round + 1, v.Node}
	}
	return vote
}

// HasMajority reports whether a majority of the nodes have a report that matches.
func (v View) HasMajority(nodes []uint64, matches func(Report) bool) bool {
	count := 0
	for _, node := range nodes {
		if report, ok := v.Reports[node]; ok && matches(report) {
			count++
		}
	}
	return 2*count > len(nodes)
}

// hasPlan ignores the plan of an earlier adoption, after which this replica has returned to tiglabs/raft.
func (v View) hasPlan(report Report) bool {
	return report.Plan != nil && report.Plan.Term > v.Reports[v.Node].Last.Term
}

func (v View) chosen() *Plan {
	for _, report := range v.Reports {
		agrees := func(other Report) bool { return !other.IsChosen && other.Accepted == report.Accepted }
		if v.hasPlan(report) && (report.IsChosen || v.HasMajority(report.Plan.Voters, agrees)) {
			return report.Plan
		}
	}
	return nil
}

// proposal returns the plan of a ballot, or nil if that plan is not known yet.
func (v View) proposal(ballot Ballot) *Plan {
	if ballot.Node == v.Node {
		return v.choose(func(report Report) bool { return report.Promised == ballot })
	}
	for _, report := range v.Reports {
		if report.Accepted == ballot && v.hasPlan(report) {
			return report.Plan
		}
	}
	return nil
}

// choose returns the plan that this replica may propose with the given promises, or nil.
func (v View) choose(hasPromised func(Report) bool) *Plan {
	plan := v.Own
	var latest Report
	for _, report := range v.Reports {
		plan.Term = max(plan.Term, report.Term+1)
		if hasPromised(report) && v.hasPlan(report) && report.Accepted.isAfter(latest.Accepted) {
			latest = report
		}
	}

	if latest.Plan != nil {
		if v.HasMajority(latest.Plan.Voters, hasPromised) {
			return latest.Plan
		}
		return nil
	}

	own := v.Reports[v.Node]
	supports := func(report Report) bool {
		return hasPromised(report) && !report.IsChosen && !report.Last.IsAfter(own.Last) && report.Commit <= plan.End.Index
	}
	if plan.End.Index > 0 && supports(own) && v.HasMajority(plan.Voters, supports) && v.isComplete(supports) {
		return &plan
	}
	return nil
}

// isComplete reports whether the supporters have every committed entry that still exists. Such an entry could be
// elsewhere if the blank supporters form a majority together with the other voters.
func (v View) isComplete(supports func(Report) bool) bool {
	var blank, others int
	for _, node := range v.Own.Voters {
		if report, ok := v.Reports[node]; !ok || !supports(report) {
			others++
		} else if report.IsBlank {
			blank++
		}
	}
	return others == 0 || 2*(blank+others) <= len(v.Own.Voters)
}

// isBest reports whether no known voter has a better log, or an equal log and a lower id.
func (v View) isBest() bool {
	own := v.Reports[v.Node].Last
	return !slices.ContainsFunc(v.Own.Voters, func(node uint64) bool {
		report, ok := v.Reports[node]
		return ok && (report.Last.IsAfter(own) || report.Last == own && node < v.Node)
	})
}
