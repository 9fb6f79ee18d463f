package raft

import (
	"encoding/json"
	"fmt"
	"time"
)

// Status describes this node's replica of a raft. Vote is the leader that the replica follows, or its own node while it
// campaigns. RecvQueue and TicketQueue are always 0, because a raft has no such queues.
type Status struct {
	ID, NodeID, Leader, Term                    uint64
	Index, Commit, Applied, Vote                uint64
	PendQueue, RecvQueue, AppQueue, TicketQueue int
	Stopped, RestoringSnapshot                  bool
	// State is "StateLeader", "StateCandidate" or "StateFollower", or "statePreCandidate" with Config.PreVote.
	State string
	// Replicas has all members by node id, including the leader. Only the leader sets it.
	Replicas map[uint64]*ReplicaStatus
}

// ReplicaStatus is the leader's view of a member. Commit and Next are estimated from Match, and Inflight is always 0.
type ReplicaStatus struct {
	Match, Commit, Next         uint64
	State                       string
	Snapshoting, Paused, Active bool
	LastActive                  time.Time
	Inflight                    int
}

// DownReplica is a member that does not respond. DownSeconds is 0 until the longest election timeout has passed.
type DownReplica struct {
	NodeID      uint64
	DownSeconds int
}

// String returns a JSON object whose scalar values are strings.
func (s *Status) String() string {
	object := stringify(map[string]any{
		"id": s.ID, "nodeID": s.NodeID, "state": s.State, "leader": s.Leader, "term": s.Term, "vote": s.Vote,
		"index": s.Index, "commit": s.Commit, "applied": s.Applied, "status": "running",
		"pendingQueue": s.PendQueue, "recvQueue": s.RecvQueue, "applyQueue": s.AppQueue,
	})
	if s.RestoringSnapshot {
		object["status"] = "snapshot"
	}
	if s.Stopped {
		object["status"] = "stopped"
	}
	replicas := map[uint64]any{}
	for node, r := range s.Replicas {
		replicas[node] = stringify(map[string]any{
			"match": r.Match, "commit": r.Commit, "next": r.Next, "state": r.State,
			"paused": r.Paused, "inflight": r.Inflight, "active": r.Active,
		})
	}
	object["replication"] = replicas
	text, _ := json.Marshal(object) // Maps of strings always encode.
	return string(text)
}

func stringify(object map[string]any) map[string]any {
	for key, value := range object {
		object[key] = fmt.Sprint(value)
	}
	return object
}
