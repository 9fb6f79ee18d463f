//go:build cgo && linux

package raft

import (
	"context"
	"sync"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
)

// contacts connects a follower to the other followers in advance. The library dials a node only for its first message,
// and drops that message. A handover has no pre-vote, so its lost vote request would cost an election timeout.
type contacts struct {
	// greeted maps the replica id of each member that was called to whether the member has replied.
	greeted sync.Map
}

// update calls each new member. The status has the ids of logs.
func (c *contacts) update(r *replica, status raftyard.GroupStatus) {
	for _, member := range status.Membership.Members {
		log := r.bindings.known().logOf(member)
		if log == 0 || layout.Server(log) == r.host.config.NodeID {
			continue
		}

		if _, isKnown := c.greeted.LoadOrStore(member.Replica, false); !isKnown {
			go c.greet(r, member.Replica, log)
		}
	}
}

func (c *contacts) greet(r *replica, member, log uint64) {
	ctx, cancel := context.WithTimeout(r.ctx, r.host.config.electionTimeout())
	defer cancel()

	err := retry(ctx, func() error {
		if r.disk.addresses.add(log) != nil {
			return raftyard.ErrNotReady
		}
		if _, err := r.disk.node.Call(ctx, log, []byte{callPing}); err != nil {
			return raftyard.ErrNotReady
		}
		return nil
	})

	// A member that is down calls this replica when it starts.
	c.greeted.Store(member, err == nil)
}
