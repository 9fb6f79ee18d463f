//go:build cgo && linux

package raft

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
)

const (
	// callSurvey is followed by the caller's raftReport as JSON, and its reply is the other server's raftReport.
	callSurvey byte = 16

	surveyTimeoutMin = time.Second
)

func (c *Config) surveyTimeout() time.Duration { return max(surveyTimeoutMin, c.electionTimeout()/4) }

type raftState int

const (
	// stateUnknown is a server that has not replied.
	stateUnknown raftState = iota
	// stateAbsent is a server that has no replica.
	stateAbsent
	// stateWaiting is a server that has no replica yet, although its application has called CreateRaft.
	stateWaiting
	stateRunning
	// stateStopped is a server that has a replica, but cannot describe it.
	stateStopped
)

// raftReport is a server's knowledge of one raft.
type raftReport struct {
	Raft         uint64
	State        raftState
	Installation uint64
	// IsForgetful is set if the server's ledger may be incomplete.
	IsForgetful bool
	// HasDoubts is set if the server knows an earlier installation of the caller.
	HasDoubts bool
	// Highest is the highest replica id that the server has used.
	Highest uint64
	// IsBlank is set if a stopped replica has no data, and would start empty together with its peers.
	IsBlank bool
	// Log and FirstLeader describe a waiting or running replica.
	Log, FirstLeader uint64

	// The other fields describe a running replica. The members have the ids of logs.
	Replica uint64
	Leads   bool
	Members []raftyard.Member
	// Index is the index of the entry that has the members.
	Index uint64
	knownLogs
}

// survey exchanges the reports of one replica with other servers.
type survey struct {
	replica   *replica
	isWaiting atomic.Bool
	isBlank   atomic.Bool
	// wanted is the lowest id that a waiting replica could take in place of the member lost, which it must not use.
	wanted, lost atomic.Uint64
	// reports maps a NodeID to its last raftReport.
	reports   sync.Map
	reminders serial
}

// ask returns a new report of each of the other servers.
func (s *survey) ask(servers []uint64) map[uint64]raftReport {
	ctx, cancel := context.WithTimeout(s.replica.ctx, s.replica.host.config.surveyTimeout())
	defer cancel()

	own, _ := json.Marshal(s.report(ctx)) // This type always has an encoding.
	request := append([]byte{callSurvey}, own...)

	pending := map[uint64]chan raftReport{}
	for _, server := range servers {
		if server != s.replica.host.config.NodeID && pending[server] == nil {
			reply := make(chan raftReport, 1)
			pending[server] = reply
			go func() { reply <- s.exchange(ctx, server, request) }()
		}
	}

	reports := map[uint64]raftReport{}
	for server, reply := range pending {
		reports[server] = <-reply
	}
	return reports
}

func (s *survey) exchange(ctx context.Context, server uint64, request []byte) raftReport {
	h := s.replica.host

	var peer raftReport
	if reply, err := h.calls.call(ctx, server, request); err != nil || !peer.decode(server, reply) {
		return raftReport{}
	}

	peer.IsForgetful = !h.ledger.vouchesFor(server, peer.Installation) || peer.IsForgetful
	s.note(server, peer)
	return peer
}

func (p *raftReport) decode(server uint64, data []byte) bool {
	return json.Unmarshal(data, p) == nil && (p.Log == 0 || layout.Server(p.Log) == server)
}

// announce exchanges reports in the background.
func (s *survey) announce(servers []uint64) { go s.ask(servers) }

// remind is announce for periodic calls, which must not accumulate.
func (s *survey) remind(servers []uint64) {
	if len(servers) > 0 && s.reminders.isIdle() {
		s.reminders.add(func() { s.ask(servers) })
	}
}

// note wakes the lifecycle only for news, so that two waiting replicas do not keep waking each other.
func (s *survey) note(server uint64, peer raftReport) {
	stored, _ := s.reports.Swap(server, peer)
	old, _ := stored.(raftReport)

	hasNewState := old.State != peer.State || old.IsBlank != peer.IsBlank
	if hasNewState || old.Replica != peer.Replica || old.Index != peer.Index || len(old.Added) != len(peer.Added) {
		offer(s.replica.changed, struct{}{})
	}
}

func (s *survey) last(server uint64) raftReport {
	stored, _ := s.reports.Load(server)
	peer, _ := stored.(raftReport)
	return peer
}

// servers adds the members that other servers have reported to the replica's peers, which may be outdated.
func (s *survey) servers() []uint64 {
	servers := s.replica.nodes()

	s.reports.Range(func(_, peer any) bool {
		if members := serversOf(peer.(raftReport).Members); slices.Contains(members, s.replica.host.config.NodeID) {
			servers = append(servers, members...)
		}
		return true
	})
	return servers
}

func (s *survey) report(ctx context.Context) raftReport {
	r := s.replica
	own := storedReport(r.host, r.config.ID)
	own.Log = r.disk.id

	if s.isWaiting.Load() {
		own.State = stateWaiting
		own.FirstLeader = r.peers.firstLeader(r.config.Leader)
		return own
	}

	own.State = stateStopped
	own.IsBlank = s.isBlank.Load()
	if published := r.bindings.published.Load(); published != 0 {
		if status, err := fetch(ctx, r.group.Group.Status); err == nil && status.Replica == published {
			own.State = stateRunning
			own.Replica = published
			own.Leads = status.Role == raftyard.RoleLeader
			own.Members = status.Membership.Members
			own.Index = status.Membership.Index
			own.FirstLeader = layout.Server(status.Membership.PreferredLeader)
			own.knownLogs = r.bindings.known()
		}
	}
	return own
}

// storedReport describes a raft that is not running.
func storedReport(h *host, id uint64) raftReport {
	entry := h.ledger.entry(id)
	own := raftReport{Raft: id, State: stateAbsent, Installation: h.ledger.installation, Highest: entry.Highest}
	own.IsForgetful = h.ledger.isBroken.Load()

	if entry.Log != 0 {
		own.State = stateStopped
	}
	return own
}

func serveSurvey(h *host, from uint64, data []byte) []byte {
	var peer raftReport
	if !peer.decode(from, data) {
		return nil
	}
	isTrusted := h.ledger.vouchesFor(from, peer.Installation)

	ctx, cancel := context.WithTimeout(h.ctx, h.config.surveyTimeout())
	defer cancel()

	var own raftReport
	if r := h.replica(peer.Raft); r != nil {
		r.survey.note(from, peer)
		own = r.survey.report(ctx)
	} else {
		h.sweepNow(ctx, peer.Raft)
		own = storedReport(h, peer.Raft)
	}

	own.HasDoubts = !isTrusted
	reply, _ := json.Marshal(own) // This type always has an encoding.
	return reply
}
