//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/internal/handle"
	"raftyard/tiglabs/raft/logger"
)

// lifecycle is the goroutine that opens, watches and closes the group of one replica. No callback ever waits for it.
type lifecycle struct {
	*replica
	slot   *slot
	exists bool
	// leaderless is the time at which the leader was lost, or zero.
	leaderless time.Time
	// failedTicks counts how long the group has been failed. The library recovers from some failures automatically.
	failedTicks int
	// problem is the last logged reason why the group does not exist, or cannot bind a member.
	problem string
	reports serial
}

const failedTicksMax = 3

// run sends the result of CreateRaft to opened, and returns when the replica has stopped.
func (l *lifecycle) run(opened chan<- error) {
	defer l.releaseDisk()
	defer context.AfterFunc(l.disk.ctx, func() { l.stop(context.Cause(l.disk.ctx)) })()

	l.slot = l.disk.registry.slot(l.config.ID)
	if !l.slot.acquire(l.ctx) {
		opened <- ErrStopped
		return
	}
	defer l.slot.release()
	defer l.close()
	if err := l.open(); err != nil {
		l.stop(err)
		if err = context.Cause(l.ctx); err == ErrStopped || l.host.ctx.Err() != nil {
			opened <- ErrStopped
		} else {
			opened <- fmt.Errorf("raft %d: %w", l.config.ID, err)
		}
		return
	}
	l.isInBackground.Store(true)
	opened <- nil

	opening{l.replica, l.slot}.resume()
	l.adopt()
	l.awaitFate()
	for isTick := true; l.ctx.Err() == nil; {
		l.inspect(isTick)
		isTick = false
		select {
		case _, isTick = <-l.ticks:
		case id := <-l.invitations:
			l.join(id)
		case <-l.changed:
		case <-l.ctx.Done():
		}
	}
	l.reports.add(l.reportStop)
}

func (l *lifecycle) open() (err error) {
	if err := l.forcing.load(); err != nil {
		return err
	}

	l.isCleared = handle.IsCleared(l.handle)
	l.machine.replayEnd.Store(math.MaxUint64)
	if l.exists, err = (opening{l.replica, l.slot}).open(); err != nil {
		return err
	}
	isBlank := l.survey.isBlank.Load()
	l.isOpen.Store(!isBlank)
	l.machine.endReplay()
	handle.Bind(l.handle, l.logState)
	if l.adoption != nil || isBlank {
		return nil
	}

	if l.config.Leader == l.host.config.NodeID && l.config.Term > 0 && l.config.Term >= l.describe().Term {
		l.tryToLead()
	}
	if node := l.host.config.NodeID; l.config.Leader != node || !slices.Equal(l.nodes(), []uint64{node}) {
		return nil
	}

	// The only member can accept commands as soon as CreateRaft returns.
	if err := (opening{l.replica, l.slot}).link(); err != nil {
		return err
	}
	return retry(l.ctx, func() error {
		if l.inspect(!l.exists); l.exists && !l.leads() && l.failedTicks == 0 && len(l.nodes()) == 1 {
			return raftyard.ErrNotReady
		}
		return nil
	})
}

// adopt returns once a replica with a log of tiglabs/raft has agreed with its peers, or has stopped.
func (l *lifecycle) adopt() {
	if l.adoption == nil {
		return
	}

	var err error
	l.leaderless = time.Now()
	if l.exists, err = l.adoption.run(func() { l.report(raftyard.GroupStatus{}) }); err != nil && l.host.ctx.Err() == nil {
		l.stop(fmt.Errorf("the log in %s cannot be adopted: %w", l.dir, err))
	}
}

// awaitFate returns once a blank replica has reopened or deleted its log, or has stopped.
func (l *lifecycle) awaitFate() {
	if !l.survey.isBlank.Load() {
		return
	}

	l.leaderless = time.Now()
	for l.ctx.Err() == nil {
		exists, reason, err := opening{l.replica, l.slot}.settleBlank()
		if err != nil && l.host.ctx.Err() == nil {
			l.stop(err)
		}
		if reason == nil {
			l.exists = exists
			l.isOpen.Store(err == nil)
			return
		}
		l.noteCreation(reason)

		select {
		case <-l.ticks:
			l.report(raftyard.GroupStatus{})
		case <-l.changed:
		case <-l.ctx.Done():
		}
	}
}

func (l *lifecycle) close() {
	ctx := l.disk.ctx
	err := retry(ctx, func() error { return l.group.Close(ctx) })
	if err != nil && ctx.Err() == nil && !isAny(err, raftyard.ErrNoSuchGroup, raftyard.ErrReplicaStopped) {
		logger.Error("raft %d cannot be closed: %v", l.config.ID, err)
	}
	l.disk.attached.Delete(l.config.ID)
	opening{l.replica, l.slot}.closeUnlinkedDir()
}

// join makes way for the replica that the leader expects. An older replica is left over from an earlier membership.
func (l *lifecycle) join(id uint64) {
	status, err := l.status()
	if err == nil && status.Replica < id && (status.LastIndex == 0 || l.isLeftOver(status)) {
		l.exists = removeGroup(l.host.ctx, l.group.Group) != nil
	}
}

// bind connects the replica to the logs of its members. After an error, the next tick repeats it.
func (l *lifecycle) bind(isTick bool) {
	status, err := fetch(l.ctx, l.group.Group.Status)
	if err != nil || !l.exists {
		return
	}

	if err := l.bindings.checkOwner(status); err != nil {
		// A replica with entries may have applied another history.
		if status.LastIndex > 0 {
			l.stop(err)
		} else {
			l.exists = removeGroup(l.host.ctx, l.group.Group) != nil
		}
		return
	}

	err = l.bindings.update(status, isTick)
	l.contacts.update(l.replica, status)
	if err != nil && status.Role != raftyard.RoleFailed && l.ctx.Err() == nil && err.Error() != l.problem {
		l.problem = err.Error()
		logger.Warn("raft %d cannot reach all members yet: %v", l.config.ID, err)
	}
}

// isLeftOver is false for a voter of a working raft with commands, which merely has the same id as the inviting raft.
func (l *lifecycle) isLeftOver(status raftyard.GroupStatus) bool {
	voters := l.peers.voters()
	if l.machine.delivered.Load() == 0 || !slices.Contains(voters, l.host.config.NodeID) {
		return true
	}
	return len(voters) > 1 && status.Leader == NoLeader && !l.leaderless.IsZero() &&
		time.Since(l.leaderless) > 8*l.host.config.electionTimeout()
}

// noteCreation does not log the short wait for the peers that every new replica has.
func (l *lifecycle) noteCreation(err error) {
	isLate := !l.leaderless.IsZero() && time.Since(l.leaderless) > l.host.config.electionTimeout()
	if l.exists = err == nil; !l.exists && isLate && l.ctx.Err() == nil && err.Error() != l.problem {
		l.problem = err.Error()
		logger.Warn("raft %d has not started yet: %v", l.config.ID, err)
	}
}

// create makes one attempt, and stops the replica if another attempt cannot help.
func (l *lifecycle) create() error {
	err := opening{l.replica, l.slot}.link()
	if err == nil {
		err = createGroup(l.replica)
	}

	if isPermanent(err) {
		l.stop(fmt.Errorf("its replica cannot be created: %w", err))
	}
	return err
}

func (l *lifecycle) inspect(isTick bool) {
	if !l.exists {
		l.noteCreation(l.create())
	}
	l.bind(isTick)

	status, err := l.leadership.refresh(l.replica)
	if l.leadership.yields.Load() && status.Leader != NoLeader {
		// If no peer takes over, this replica can safely lead.
		resign(l.replica, status)
		l.leadership.yields.Store(false)
		status, err = l.leadership.refresh(l.replica)
	}
	if status.Leader != NoLeader {
		l.leaderless = time.Time{}
	} else if l.leaderless.IsZero() {
		l.leaderless = time.Now()
	}
	if status.Role != raftyard.RoleFailed {
		l.failedTicks = 0
	} else if l.ctx.Err() == nil {
		l.handleFailure(status.Failure, isTick)
	}
	l.membership.maintain(status)
	if err == nil {
		l.stopWaitingIfAlone(status)
	}
	if isTick {
		l.membership.invite(status)
		l.report(status)
	}
}

// stopWaitingIfAlone lets a replica that has received nothing start a new log, once all others were removed by force.
func (l *lifecycle) stopWaitingIfAlone(status raftyard.GroupStatus) {
	isEmpty := status.LastIndex == 0 && len(status.Membership.Members) == 0 && status.Leader == NoLeader
	if isEmpty && l.peers.hasAbandoned() && slices.Equal(l.nodes(), []uint64{l.host.config.NodeID}) {
		l.exists = removeGroup(l.host.ctx, l.group.Group) != nil
	}
}

func (l *lifecycle) handleFailure(reason string, isTick bool) {
	if l.failedTicks == 0 || isTick {
		l.failedTicks++
	}
	if isTick && l.machine.hasFailedTransfer.Swap(false) {
		if l.group.Restart(l.host.ctx) == nil {
			l.failedTicks = 0
		}
	} else if l.failedTicks > failedTicksMax {
		l.stop(errors.New(reason))
	}
}

func (l *lifecycle) report(status raftyard.GroupStatus) {
	monitor, leaderless := l.config.Monitor, l.leaderless
	if monitor == nil || !l.reports.isIdle() {
		return
	}
	l.reports.add(func() {
		defer l.host.delayStop()()
		l.guard(func() {
			replicas := fmt.Sprint(l.nodes())
			if !leaderless.IsZero() {
				monitor.MonitorElection(l.config.ID, replicas, time.Since(leaderless))
			}
			for _, peer := range status.Peers {
				if peer.DownFor > 0 {
					monitor.MonitorZombie(l.config.ID, l.peers.peer(peer.Node), replicas, peer.DownFor)
				}
			}
		})
	})
}

// reportStop lets a panic in HandleFatalEvent exit the process, which is what applications intend with it.
func (l *lifecycle) reportStop() {
	id := l.config.ID
	l.host.running.remove(l.replica)
	l.reportRemoval()
	if cause := context.Cause(l.ctx); cause != ErrStopped {
		l.config.StateMachine.HandleFatalEvent(&FatalError{id, fmt.Errorf("raft %d has stopped: %w", id, cause)})
	}
}
