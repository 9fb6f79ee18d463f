//go:build cgo && linux

package raft

import (
	"context"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"

	"raftyard"
	"raftyard/tiglabs/raft/internal/handle"
	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/logger"
	"raftyard/tiglabs/raft/proto"
	"raftyard/tiglabs/raft/storage"
	"raftyard/tiglabs/raft/storage/wal"
)

// replica is a raft from CreateRaft until it stops. It serves the application's requests.
type replica struct {
	// The fields that every command needs come first, so that they share cache lines.
	machine    machine
	proposals  proposals
	host       *host
	leadership leadership

	config RaftConfig
	group  group
	disk   *disk
	// releaseDisk allows the log to be closed.
	releaseDisk func()
	// dir is the directory of a wal.Storage, or empty.
	dir    string
	handle *handle.Log
	// isCleared is set if the application has cleared the MemoryStorage before CreateRaft.
	isCleared bool
	ctx       context.Context
	cancel    context.CancelCauseFunc
	// isOpen is set once the library's group belongs to this replica, and not to its predecessor.
	isOpen atomic.Bool

	peers      *peerTable
	membership membership
	survey     survey
	bindings   bindings
	forcing    forcing
	truncation truncation
	contacts   contacts
	exclusion  exclusion
	// isRemovalReported is set once a goroutine has taken on the call of Monitor.RemovePartition.
	isRemovalReported atomic.Bool
	exchange          adoptionExchange
	// adoption is set from CreateRaft until the lifecycle runs that adoption.
	adoption *adoption
	// unlinkedToken is the token of a new replica until its record and its marker are durable. Only the lifecycle uses it.
	unlinkedToken uint64
	// unlinkedDir is open while the lifecycle has yet to write the marker in the background.
	unlinkedDir *os.File
	// linking is locked while the lifecycle writes the files of a new replica.
	linking sync.Mutex
	// isInBackground is set once CreateRaft has returned.
	isInBackground atomic.Bool

	// These channels wake the lifecycle.
	changed, ticks chan struct{}
	invitations    chan uint64
}

func newReplica(h *host, config RaftConfig) (*replica, error) {
	r := &replica{
		host: h, config: config, peers: newPeerTable(config.Peers),
		changed: make(chan struct{}, 1), ticks: make(chan struct{}, 1), invitations: make(chan uint64, 1),
	}
	if log, _ := config.Storage.(*wal.Storage); log != nil {
		r.dir, r.handle = log.Dir(), &log.Log
	} else if log, _ := config.Storage.(*storage.MemoryStorage); log != nil {
		r.handle = &log.Log
	} else {
		return nil, fmt.Errorf("raft %d: this %T cannot store the log; use wal.NewStorage", config.ID, config.Storage)
	}
	if r.dir != "" && h.isTemporary {
		return nil, fmt.Errorf("raft %d: a durable log needs a directory; %s", config.ID, setDataDir)
	}

	var err error
	if r.disk, r.releaseDisk, err = h.disks.acquireFor(r.dir, &config); err != nil {
		return nil, err
	}
	r.group = group{r.disk.node.Group(config.ID), r}
	r.survey.replica = r
	r.bindings.replica = r

	r.ctx, r.cancel = context.WithCancelCause(context.Background())
	r.proposals = proposals{
		ctx: r.ctx, group: r.group.Group, nonce: layout.Random(),
		own: budget{countMax: h.config.AppBufferSize, bytesMax: raftBytesMax}, shared: r.disk.budget,
	}
	r.machine = machine{replica: r, app: config.StateMachine, tail: r.disk.registry.tail(config.ID)}
	r.machine.overtaken, r.machine.overtake = context.WithCancel(r.ctx)
	r.machine.replayed = make(chan struct{})
	r.machine.reset(config.Applied)
	r.membership.replica, r.truncation.replica = r, r
	r.forcing.replica = r
	r.leadership.current.Store(&reign{})
	return r, nil
}

// stop never blocks. Any cause other than ErrStopped is reported as fatal.
func (r *replica) stop(cause error) {
	r.cancel(cause)
	r.proposals.isStopped.Store(true)
	r.host.running.remove(r)
	r.proposals.failAll()
}

// remove serves RemoveRaft.
func (r *replica) remove() {
	reports := !r.isRemovalReported.Swap(true)
	r.stop(ErrStopped)
	r.exclusion.drain()
	awaitUnlock(&r.linking)

	if reports && r.config.Monitor != nil {
		r.config.Monitor.RemovePartition(r.config.ID, r.peers.list())
	}
}

// reportRemoval notifies the monitor of a replica that has stopped without RemoveRaft.
func (r *replica) reportRemoval() {
	if !r.isRemovalReported.Swap(true) && r.config.Monitor != nil {
		r.config.Monitor.RemovePartition(r.config.ID, r.peers.list())
	}
}

// guard is contain, but skips the call if the replica has stopped.
func (r *replica) guard(work func()) error {
	if r.proposals.isStopped.Load() {
		return ErrStopped
	}
	return r.contain(work)
}

// contain calls the application, and stops the replica if the call does not return.
func (r *replica) contain(work func()) (err error) {
	err = ErrStopped
	defer func() {
		if err != nil {
			value := recover()
			logger.Error("raft %d: the state machine has panicked: %v\n%s", r.config.ID, value, debug.Stack())
			r.stop(fmt.Errorf("the state machine has panicked: %v", value))
		}
	}()
	work()
	return nil
}

func (r *replica) leads() bool { return r.leadership.current.Load().leader == r.host.config.NodeID }

func (r *replica) leaderTerm() (leader, term uint64) { return r.leadership.visible(&r.host.config) }

func (r *replica) appliedIndex() uint64 { return r.machine.applied.Load() }

func (r *replica) isRestoring() bool { return r.machine.receiving.Load() > 0 && r.appliedIndex() == 0 }

func (r *replica) nodes() []uint64 { return r.peers.nodes() }

func (r *replica) truncate(index uint64) { r.truncation.request(index) }

func (r *replica) submit(command []byte, future *Future) {
	if !r.leads() {
		future.resolve(nil, ErrNotLeader)
		return
	}
	r.proposals.submit(encodeCommand(command), future)
}

func (r *replica) changeMember(change proto.ConfChange, future *Future) {
	switch {
	case change.Peer.ID == 0 || change.Type > proto.ConfUpdateNode:
		future.resolve(nil, fmt.Errorf("raft: the change %v is invalid; pass a known type and an ID above 0", &change))
	case !r.leads():
		future.resolve(nil, ErrNotLeader)
	default:
		r.membership.request(change, future)
	}
}

func (r *replica) forceRemoval(peer proto.Peer) {
	if !areDifferentReplicas(r.peers.peer(peer.ID), peer) {
		r.forcing.request(peer.ID, anyReplica)
	}
}

func (r *replica) readIndex() (any, error) {
	if !r.leads() {
		return nil, ErrNotLeader
	}
	if r.host.config.ReadOnlyOption == ReadOnlyLeaseBased {
		if _, err := r.group.ReadBarrier(r.ctx, raftyard.ReadLease); err == nil {
			return nil, nil
		}
	}
	_, err := fetch(r.ctx, func(ctx context.Context) (uint64, error) { return r.group.ReadBarrier(ctx, raftyard.ReadIndex) })
	return nil, translate(r.ctx, err)
}

// status also advances the applied index over the entries for which the library makes no call.
func (r *replica) status() (raftyard.GroupStatus, error) {
	if !r.isOpen.Load() {
		return raftyard.GroupStatus{}, raftyard.ErrNoSuchGroup
	}
	status, err := fetch(r.ctx, r.group.Status)
	if err == nil && status.Role != raftyard.RoleFailed {
		raise(&r.machine.applied, status.AppliedIndex)
	}
	return status, err
}

func (r *replica) logState() (handle.State, error) {
	status := r.describe()
	if status.Stopped {
		return handle.State{}, ErrStopped
	}
	hard := proto.HardState{Term: status.Term, Commit: status.Commit, Vote: status.Vote}
	return handle.State{HardState: hard, First: r.firstIndex(), Last: status.Index, Entries: r.readEntries}, nil
}

// isSettled reports whether the lifecycle would have nothing to do with this status.
func (r *replica) isSettled(status raftyard.GroupStatus) bool {
	current := r.leadership.current.Load()
	return status.Leader != NoLeader && status.Leader == current.leader && status.Term == current.term &&
		status.Failure == "" && status.AppliedIndex <= r.appliedIndex() &&
		!slices.ContainsFunc(status.Peers, isSilent) && !r.membership.hasChores(status)
}

func isInContact(peer raftyard.PeerStatus) bool { return peer.Reachable && peer.DownFor == 0 }

func isSilent(peer raftyard.PeerStatus) bool { return peer.DownFor > 0 || peer.MatchIndex == 0 }
