//go:build cgo && linux

package raft

import (
	"errors"
	"sync"

	"raftyard"
	"raftyard/tiglabs/raft/internal/layout"
	"raftyard/tiglabs/raft/logger"
)

// noAddress stands in for an address that the resolver does not know yet. No socket can listen on it.
const noAddress = "127.0.0.1:0"

// addresses copies the resolver's answers into the node of one log, whose cores never call Go.
type addresses struct {
	resolver SocketResolver
	node     *raftyard.Node
	// known is the set of logs for which the node has an address. The node resolves them again when it reconnects.
	known sync.Map
}

func (a *addresses) resolve(log uint64) (string, error) {
	return a.resolver.NodeAddress(layout.Server(log), Replicate)
}

// add fails if the resolver does not know the log's server.
func (a *addresses) add(log uint64) error {
	if _, isKnown := a.known.Load(log); isKnown || layout.IsPlaceholder(log) {
		return nil
	}

	address, err := a.resolve(log)
	if err == nil {
		err = a.node.SetPeer(log, address)
	}
	if err == nil {
		a.known.Store(log, true)
	}
	return err
}

// addMember gives the node an address even if the resolver has none. The library rejects a member without an address,
// but an application may learn it only in ApplyMemberChange.
func (a *addresses) addMember(log uint64) {
	if err := a.add(log); err != nil {
		logger.Warn("node %d has no address yet: %v", layout.Server(log), errors.Join(err, a.node.SetPeer(log, noAddress)))
	}
}
