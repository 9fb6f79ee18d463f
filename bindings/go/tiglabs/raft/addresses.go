//go:build cgo && linux

package raft

import (
	"errors"
	"sync"

	"raftyard"
	"raftyard/tiglabs/raft/logger"
)

// noAddress stands in for an address that the resolver does not know yet. No socket can listen on it.
const noAddress = "127.0.0.1:0"

// addresses copies the resolver's answers into the node, whose cores never call Go.
type addresses struct {
	resolver SocketResolver
	node     *raftyard.Node
	// known and unreachable are sets of node ids.
	known, unreachable sync.Map
}

func (a *addresses) resolve(node uint64) (string, error) {
	return a.resolver.NodeAddress(node, Replicate)
}

// update gives the node an address for a peer even if the resolver has none. The library rejects a member without an
// address, but an application may learn it only in ApplyMemberChange.
func (a *addresses) update(node uint64) {
	address, err := a.resolve(node)
	if err == nil {
		err = a.node.SetPeer(node, address)
	}
	if _, isKnown := a.known.LoadOrStore(node, true); err != nil && !isKnown {
		logger.Warn("node %d has no address yet: %v", node, errors.Join(err, a.node.SetPeer(node, noAddress)))
		a.unreachable.Store(node, true)
	}
}

func (a *addresses) refresh() {
	a.unreachable.Range(func(node, _ any) bool {
		a.update(node.(uint64))
		return true
	})
}
