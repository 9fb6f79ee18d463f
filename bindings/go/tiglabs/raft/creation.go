//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
)

// campaignPause is the first pause between the campaigns of a new raft's first leader.
const campaignPause = 10 * time.Millisecond

var errLostLog = errors.New("an earlier log of this member may have been lost, so a leader must replace the member; " +
	"start a majority of the other members, or call RemoveRaftForce for this node on them")

// isPermanent reports whether the application must learn that a creation has failed, as it would in tiglabs/raft. A
// shortage may end without its help. A sync that the disk has failed must not be repeated.
func isPermanent(err error) bool {
	_, isFileError := errors.AsType[syscall.Errno](err)
	isShortage := isAny(err, syscall.ENOSPC, syscall.EDQUOT, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM)

	return isFileError && !isShortage || isAny(err, syscall.EIO)
}

// createGroup makes one attempt to give an empty replica its group.
func createGroup(r *replica) error {
	r.bindings.published.Store(0)
	r.survey.isWaiting.Store(true)

	decision := admission{own: r.survey.report(r.ctx), peers: r.nodes(), reports: r.survey.ask(r.survey.servers())}
	if err := context.Cause(r.ctx); err != nil {
		return err
	}

	err := enter(r, decision)
	if err == nil || isAny(err, raftyard.ErrExists) {
		r.survey.lost.Store(0)
		r.survey.isWaiting.Store(false)
		return nil
	}
	return err
}

func enter(r *replica, decision admission) error {
	plan, err := decision.decide()
	if err != nil {
		return err
	}

	if !plan.isLost {
		if err := execute(r, plan); !isAny(err, raftyard.ErrConflict) {
			return err
		}
	}

	r.survey.wanted.Store(max(plan.replica, decision.own.Highest) + 1)
	r.survey.lost.Store(plan.replica)
	return errLostLog
}

// execute uses the host's context, so that no request outlives the slot's lock.
func execute(r *replica, plan entryPlan) error {
	if err := r.bindings.replace(plan.known); err != nil {
		return err
	}
	if plan.founders == nil {
		return r.group.Join(r.host.ctx, plan.replica)
	}

	config := raftyard.GroupConfig{Members: plan.founders}
	for _, member := range plan.founders {
		r.disk.addresses.addMember(member.Node)
		if layout.Server(member.Node) == plan.firstLeader {
			config.PreferredLeader = member.Node
		}
	}

	err := r.group.Create(r.host.ctx, config)
	if isAny(err, raftyard.ErrDataLost) {
		// A log that has lost records can only join, and the leader then replaces the member.
		return r.group.Join(r.host.ctx, plan.replica)
	}
	if err == nil && plan.firstLeader == r.host.config.NodeID {
		go campaignFirst(r)
	}
	return err
}

// campaignFirst repeats the first campaign, because the other members ignore it until they have bound this replica.
func campaignFirst(r *replica) {
	for delay := campaignPause; delay < r.host.config.electionTimeout() && pause(r.ctx, delay); delay += delay / 2 {
		status, err := r.group.Group.Status(r.ctx)
		if err != nil || status.Term > 0 {
			return
		}

		if !slices.Contains(unboundServers(status), r.host.config.NodeID) {
			// The ordinary election timeout follows a failure.
			r.group.Campaign(r.ctx)
		}
	}
}
