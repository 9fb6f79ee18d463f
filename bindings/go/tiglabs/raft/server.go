package raft

import (
	"errors"

	"raftyard/tiglabs/raft/proto"
)

// RaftServer hosts the rafts of one node. Any goroutine can use it. For a raft that is not running, a Future fails with
// ErrRaftNotExists, and the other methods return zero values.
type RaftServer struct {
	node uint64
	host backend
}

// backend and instance separate the API from the code that needs cgo.
type backend interface {
	create(RaftConfig) error
	find(id uint64) instance
	close()
}

type instance interface {
	remove()
	submit(command []byte, future *Future)
	changeMember(proto.ConfChange, *Future)
	forceRemoval(proto.Peer)
	readIndex() (any, error)
	tryToLead() (any, error)
	entries(first, bytesMax uint64) (any, error)
	truncate(index uint64)
	leaderTerm() (leader, term uint64)
	appliedIndex() uint64
	firstIndex() uint64
	isRestoring() bool
	nodes() []uint64
	describe() *Status
	downReplicas() []DownReplica
}

// NewRaftServer opens the log and starts to listen. Each raft stays stopped until you call CreateRaft.
func NewRaftServer(config *Config) (*RaftServer, error) {
	if config == nil {
		return nil, errors.New("raft: the Config is nil; start from DefaultConfig")
	}
	config.fillDefaults()
	own := *config
	if err := own.complete(); err != nil {
		return nil, err
	}
	host, err := openHost(own)
	if err != nil {
		return nil, err
	}
	return &RaftServer{own.NodeID, host}, nil
}

// Stop stops all rafts and closes the log. It waits up to ten seconds for calls to the state machines to return.
func (s *RaftServer) Stop() { s.host.close() }

// CreateRaft starts a raft, and applies the entries after Applied that are known to be committed before it returns.
// It fails if the state machine returns an error for one of these entries.
// A new replica is created in the background, once a majority of the peers or a node that has the raft responds. If its
// files cannot be written meanwhile, HandleFatalEvent receives that error. A full disk only delays the replica.
func (s *RaftServer) CreateRaft(config *RaftConfig) error {
	if err := config.check(); err != nil {
		return err
	}
	return s.host.create(*config)
}

// RemoveRaft stops a raft and keeps its log. It waits up to a minute for a running Snapshot, ApplySnapshot or
// HandleLeaderChange, but not for Apply. Every method of the state machine may call it.
func (s *RaftServer) RemoveRaft(id uint64) error {
	if r := s.host.find(id); r != nil {
		r.remove()
	}
	return nil
}

// RemoveRaftForce removes change.Peer in the background, without calling ApplyMemberChange. Call it on any replica. If
// the raft has lost its majority, a majority of the remaining members continues, which CAN LOSE ACKNOWLEDGED COMMANDS.
func (s *RaftServer) RemoveRaftForce(id uint64, change *proto.ConfChange) {
	if r := s.host.find(id); r != nil && change != nil {
		r.forceRemoval(change.Peer)
	}
}

// Submit replicates a command from the leader. It blocks while too many commands are pending. An empty command is
// committed, but not passed to Apply.
func (s *RaftServer) Submit(id uint64, command []byte) *Future {
	return s.request(id, func(r instance, future *Future) { r.submit(command, future) })
}

// ChangeMember adds, removes or updates a member. Changes and commands take effect in the order of the calls.
func (s *RaftServer) ChangeMember(id uint64, kind proto.ConfChangeType, peer proto.Peer, context []byte) *Future {
	change := proto.ConfChange{Type: kind, Peer: peer, Context: context}
	return s.request(id, func(r instance, future *Future) { r.changeMember(change, future) })
}

// ReadIndex resolves once the leader has applied every command that was acknowledged before the call.
func (s *RaftServer) ReadIndex(id uint64) *Future { return s.spawn(id, instance.readIndex) }

// TryToLeader asks the leader to hand over to this node, or starts an election. It does not wait for the outcome.
func (s *RaftServer) TryToLeader(id uint64) *Future { return s.spawn(id, instance.tryToLead) }

// GetEntries resolves to a []*proto.Entry with about bytesMax bytes of the leader's applied entries, or to nil if the
// entry at first has not been applied.
func (s *RaftServer) GetEntries(id, first, bytesMax uint64) *Future {
	return s.spawn(id, func(r instance) (any, error) { return r.entries(first, bytesMax) })
}

// Truncate discards the entries up to index in the background, but keeps RetainLogs entries. The state machine must
// have stored the effects of those entries durably.
func (s *RaftServer) Truncate(id, index uint64) {
	if r := s.host.find(id); r != nil {
		r.truncate(index)
	}
}

// LeaderTerm returns the leader's node and the current term, without blocking.
func (s *RaftServer) LeaderTerm(id uint64) (leader, term uint64) {
	if r := s.host.find(id); r != nil {
		leader, term = r.leaderTerm()
	}
	return leader, term
}

// IsLeader reports whether LeaderTerm names this node.
func (s *RaftServer) IsLeader(id uint64) bool {
	leader, _ := s.LeaderTerm(id)
	return leader == s.node
}

// AppliedIndex returns the index of the last applied entry, without blocking.
func (s *RaftServer) AppliedIndex(id uint64) uint64 { return query(s, id, instance.appliedIndex, 0) }

// CommittedIndex returns the highest index that this replica knows to be committed.
func (s *RaftServer) CommittedIndex(id uint64) uint64 { return s.Status(id).Commit }

// FirstCommittedIndex returns the first index that has not been truncated.
func (s *RaftServer) FirstCommittedIndex(id uint64) uint64 {
	return query(s, id, instance.firstIndex, 0)
}

// IsRestoring reports whether the raft is not running, or has applied nothing and is receiving a snapshot.
func (s *RaftServer) IsRestoring(id uint64) bool { return query(s, id, instance.isRestoring, true) }

// GetPeers returns the nodes of all members in ascending order.
func (s *RaftServer) GetPeers(id uint64) []uint64 { return query(s, id, instance.nodes, []uint64{}) }

// Status never returns nil. It sets Stopped for a raft that is not running.
func (s *RaftServer) Status(id uint64) *Status {
	return query(s, id, instance.describe, &Status{ID: id, NodeID: s.node, Stopped: true})
}

// GetDownReplicas returns the members that do not respond. Only the leader knows them.
func (s *RaftServer) GetDownReplicas(id uint64) []DownReplica {
	return query(s, id, instance.downReplicas, nil)
}

// GetUnreachable returns the nodes of GetDownReplicas.
func (s *RaftServer) GetUnreachable(id uint64) (nodes []uint64) {
	for _, replica := range s.GetDownReplicas(id) {
		nodes = append(nodes, replica.NodeID)
	}
	return nodes
}

// GetPendingReplica returns the nodes that need a snapshot. Only the leader knows them.
func (s *RaftServer) GetPendingReplica(id uint64) (nodes []uint64) {
	for node, replica := range s.Status(id).Replicas {
		if replica.Snapshoting {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

func (s *RaftServer) request(id uint64, start func(instance, *Future)) *Future {
	future := newFuture()
	if r := s.host.find(id); r != nil {
		start(r, future)
	} else {
		future.resolve(nil, ErrRaftNotExists)
	}
	return future
}

func (s *RaftServer) spawn(id uint64, work func(instance) (any, error)) *Future {
	return s.request(id, func(r instance, future *Future) { go func() { future.resolve(work(r)) }() })
}

func query[T any](s *RaftServer, id uint64, read func(instance) T, missing T) T {
	if r := s.host.find(id); r != nil {
		return read(r)
	}
	return missing
}
