//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"raftyard/tiglabs/raft/internal/layout"
)

// This file serves the rafts that have members of version 0.1.4. Such a server has one plain log, whose id is its
// NodeID, and it can reach only the plain logs of its peers.

func plainHome(dataDir string) string {
	if id, err := layout.ReadID(dataDir); err == nil && id == 0 {
		return dataDir
	}
	return filepath.Join(dataDir, layout.PlainName)
}

// hasOldPeer reports whether one of the servers is reachable, and runs version 0.1.4.
func hasOldPeer(h *host, servers []uint64) bool {
	ctx, cancel := context.WithTimeout(h.ctx, h.config.surveyTimeout())
	defer cancel()

	return slices.ContainsFunc(servers, func(server uint64) bool {
		if server == h.config.NodeID {
			return false
		}
		_, err := h.calls.connect(ctx, server)
		return err == errOldRelease
	})
}

func callOldPeer(ctx context.Context, h *host, server uint64, request []byte) ([]byte, error) {
	plain := h.disks.find(h.config.NodeID)
	if plain == nil {
		return nil, errOldRelease
	}

	if err := plain.addresses.add(server); err != nil {
		return nil, err
	}
	return plain.node.Call(ctx, server, request)
}

// createWithOldPeers lets the library survey the plain logs. That survey would miss a replica on any other log.
func createWithOldPeers(r *replica, decision admission) error {
	switch {
	case !layout.IsPlain(r.disk.id):
		if err := enter(r, decision); err != nil {
			return fmt.Errorf("%w; upgrade the peers that run version 0.1.4", err)
		}
		return nil
	case !slices.Contains(decision.peers, r.disk.id):
		return errNotMember
	case len(decision.lacking(decision.peers, stateUnknown, stateAbsent, stateWaiting, stateRunning)) > 0:
		return errors.New("a peer has a stopped replica; call CreateRaft on all nodes")
	}

	for _, server := range decision.peers {
		r.disk.addresses.addMember(server)
	}
	if decision.own.Highest > 0 {
		if err := checkNoRemains(r, decision.peers); err != nil {
			return err
		}
	}
	return r.group.CreateOrJoin(r.host.ctx, decision.peers, r.peers.firstLeader(r.config.Leader))
}

// checkNoRemains keeps this node from joining a raft that was deleted, but whose log another node has not swept yet.
func checkNoRemains(r *replica, nodes []uint64) (err error) {
	for _, node := range nodes {
		if node == r.host.config.NodeID {
			continue
		}
		if presence, _ := call(r.host, node, callSweep, r.config.ID, 0); presence == presenceRunning {
			return nil
		} else if presence != presenceAbsent {
			err = fmt.Errorf("node %d may have a stopped replica; call CreateRaft on that node", node)
		}
	}
	return err
}

// acceptOldInvitation creates the replica that a leader expects on a node that is not in its own Peers.
func acceptOldInvitation(r *replica, id uint64) (exists bool) {
	if !layout.IsPlain(r.disk.id) || slices.Contains(r.nodes(), r.disk.id) || !hasOldPeer(r.host, r.nodes()) {
		return false
	}

	exists = r.group.Join(r.host.ctx, id) == nil
	r.survey.isWaiting.Store(!exists)
	return exists
}
