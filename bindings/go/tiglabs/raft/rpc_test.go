//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"net"
	"net/rpc"
	"testing"
)

type emptyResolver struct{}

func (emptyResolver) NodeAddress(uint64, SocketType) (string, error) {
	return "", errors.New("no such node")
}

func TestUnknownCallerIsRejectedAndKeepsItsConnection(t *testing.T) {
	callee := &rpcPeers{config: &Config{NodeID: 2, Resolver: emptyResolver{}}}
	server := rpc.NewServer()
	if err := server.RegisterName("server", callee); err != nil {
		t.Fatal(err)
	}

	near, far := net.Pipe()
	go server.ServeConn(far)
	connected := &link{ready: make(chan struct{}), client: rpc.NewClient(near)}
	defer connected.client.Close()
	close(connected.ready)

	ctx := context.Background()
	caller := &rpcPeers{ctx: ctx, config: &Config{NodeID: 1}, links: map[uint64]*link{2: connected}}
	if _, err := caller.call(ctx, 2, []byte{callPing}); err != errStranger {
		t.Fatalf("the call has returned %v", err)
	}

	// A caller of release 0.1.5 uses the same connection.
	var reply []byte
	old := callEnvelope{Cluster: caller.cluster(), From: 1, To: 2, Data: []byte{callPing}}
	if err := connected.client.Call("server.Handle", old, &reply); err != errStrangerAsText {
		t.Fatalf("the older call has returned %v", err)
	}
}
