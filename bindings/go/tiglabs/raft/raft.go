// Package raft has the API of github.com/tiglabs/raft and of CubeFS's fork, and runs on Raftyard.
// docs/migrating-from-tiglabs.md explains how to switch, how to move existing data, and what behaves differently.
//
// The package also compiles without cgo, for programs that need only its types. NewRaftServer then returns an error.
package raft

//lint:file-ignore ST1005 Applications compare the texts of these errors.

import (
	"errors"
	"time"

	"raftyard/tiglabs/raft/proto"
)

// NoLeader is reported instead of a node's id while no leader is known.
const NoLeader uint64 = 0

// These errors are never wrapped. After ErrNotLeader or ErrStopped, a command may still take effect.
var (
	ErrNotLeader     = errors.New("raft is not the leader.")
	ErrStopped       = errors.New("raft is already shutdown.")
	ErrRaftExists    = errors.New("raft already exists.")
	ErrRaftNotExists = errors.New("raft not exists.")
	ErrCompacted     = errors.New("requested index is unavailable due to compaction.")
	ErrRetryLater    = errors.New("retry later")
	ErrSnapping      = errors.New("raft is doing snapshot.")
)

// StateMachine is the application's data for one raft. Calls of the first four methods never overlap. A panic stops
// only this raft, except that a panic in HandleFatalEvent exits the process.
type StateMachine interface {
	// Apply executes a committed command, which it may keep. Both results go to the Future of Submit.
	Apply(command []byte, index uint64) (any, error)
	// ApplyMemberChange receives a committed change. Both results go to the Future of ChangeMember.
	ApplyMemberChange(change *proto.ConfChange, index uint64) (any, error)
	// Snapshot returns a state that includes all truncated entries. After an error, it is called again later.
	Snapshot() (proto.Snapshot, error)
	// ApplySnapshot replaces the state, once the whole snapshot has arrived. An error repeats the transfer.
	ApplySnapshot(peers []proto.Peer, blocks proto.SnapIterator) error
	// HandleFatalEvent reports that the raft has stopped. CreateRaft can start it again.
	HandleFatalEvent(err *FatalError)
	// HandleLeaderChange may run concurrently with Apply. LeaderTerm names the leader only after it has returned.
	// A new leader receives the call once it has applied the commands of earlier terms.
	HandleLeaderChange(leader uint64)
}

// Monitor receives reports about one raft.
type Monitor interface {
	// MonitorElection is called periodically while no leader is known.
	MonitorElection(id uint64, replicas string, leaderless time.Duration)
	// MonitorZombie is called periodically on the leader for each member that does not respond.
	MonitorZombie(id uint64, peer proto.Peer, replicas string, silent time.Duration)
	// RemovePartition is called when the raft stops.
	RemovePartition(id uint64, peers []proto.Peer)
	// RemovePeer is called when the removal of a member has been applied.
	RemovePeer(id uint64, peer proto.Peer)
}

// FatalError is the reason why the raft with this ID has stopped.
type FatalError struct {
	ID  uint64
	Err error
}

// AppPanicError is a value with which a state machine can panic.
type AppPanicError string

func (e *AppPanicError) Error() string {
	return "Occurred application logic panic error: " + string(*e)
}

// SocketType selects one of a node's two addresses. The server asks only for Replicate.
type SocketType byte

// The addresses of a node.
const (
	HeartBeat SocketType = iota
	Replicate
)

func (t SocketType) String() string {
	if t > Replicate {
		return "unknown"
	}
	return [...]string{"HeartBeat", "Replicate"}[t]
}

// SocketResolver returns the HOST:PORT of a node. It is asked again while that node is unreachable.
type SocketResolver interface {
	NodeAddress(node uint64, socket SocketType) (string, error)
}
