package raftyard

// #include "bridge.h"
import "C"

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"syscall"
	"time"
)

// A Node is a running node whose groups you manage. [OpenStore] and [OpenEngines] start one.
type Node struct {
	host
}

func openNode(config *Config, storage callee, open opener) (*Node, error) {
	node := new(Node)
	if err := node.open(config, "peers", storage, open); err != nil {
		return nil, err
	}
	if config.Resolve != nil {
		if err := node.resolveWith(config.Resolve); err != nil {
			_ = node.Close()
			return nil, err
		}
	}
	return node, nil
}

// CloseNow is like Close, but fails the requests in flight at once, and does not wait for a handover. Use it if the
// other nodes may have stopped first.
func (node *Node) CloseNow() error {
	return node.close(func() C.raftyard_code { return C.raftyard_node_shutdown_now(node.handle) })
}

// Group returns a handle for this node's replica of a group, which need not exist yet.
func (node *Node) Group(id uint64) Group {
	return Group{&node.host, u64(id)}
}

// SetPeer adds or changes the HOST:PORT of another node, for all later connections. It waits at most a second for a
// new name, which need not resolve yet.
func (node *Node) SetPeer(id uint64, address string) error {
	return node.use(func(n *C.raftyard_node) C.raftyard_code {
		return C.raftyard_node_set_peer(n, u64(id), cString(address))
	}, address)
}

// RetirePeer permanently bans a node that was removed from all groups. It returns when the ban is durable, so it
// waits while the disk is full. If the node closes first, it fails with [ErrStopped].
func (node *Node) RetirePeer(id uint64) error {
	return node.useBlocking(func(n *C.raftyard_node) C.raftyard_code { return C.raftyard_node_retire_peer(n, u64(id)) })
}

// Accept passes a peer's TCP connection to a core of a node with the option "external_listener". You may have peeked at
// the connection, but must not have read from it. The node duplicates the connection, so close yours afterwards.
func (node *Node) Accept(core uint16, connection syscall.Conn) error {
	raw, err := connection.SyscallConn()
	if err != nil {
		return err
	}

	closed := raw.Control(func(descriptor uintptr) {
		err = node.use(func(n *C.raftyard_node) C.raftyard_code {
			return C.raftyard_node_accept(n, C.uint16_t(core), C.int(descriptor))
		})
	})
	return errors.Join(closed, err)
}

// Call sends a message to the handler of [Node.HandleCalls] on another node, over Raftyard's connections, and returns the
// response. If ctx has no deadline, the option "proposal_timeout" applies.
func (node *Node) Call(ctx context.Context, peer uint64, data []byte) ([]byte, error) {
	var timeout time.Duration
	if deadline, ok := ctx.Deadline(); ok {
		timeout = max(time.Until(deadline), time.Microsecond)
	}
	response, err := asData.await(ctx, &node.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_node_call(n, u64(peer), cBytes(data), cMicroseconds(timeout), r)
	})
	if timeout > 0 && errors.Is(err, ErrTimedOut) {
		// The library's timer can fire before the context's timer.
		err = contextError(context.DeadlineExceeded, IsOutcomeUnknown(err))
	}
	return response, err
}

// HandleCalls returns at once, and serves each [Node.Call] on a new goroutine until ctx ends or the node closes. If the
// handler panics, the panic is logged and the call times out. Close does not wait for running handlers.
func (node *Node) HandleCalls(ctx context.Context, handler func(from uint64, data []byte) []byte) error {
	if handler == nil {
		return invalid("the handler is nil; pass a function")
	}
	start := func(n *C.raftyard_node, q *C.raftyard_queue) C.raftyard_code {
		return C.raftyard_node_subscribe_calls(n, q, 0)
	}
	return node.subscribe(ctx, start, func(item *C.raftyard_result) {
		from, number, data := uint64(item.node), item.number, goBytes(item.data)
		go protect(func() {
			response := cBytes(handler(from, data))
			// If the response cannot be sent, the caller gets an error.
			_ = node.use(func(n *C.raftyard_node) C.raftyard_code { return C.raftyard_node_respond(n, number, response) })
		})
	}, func() {})
}

func (node *Node) resolveWith(resolve func(uint64) (string, error)) error {
	start := func(n *C.raftyard_node, q *C.raftyard_queue) C.raftyard_code {
		return C.raftyard_node_subscribe_missing_peers(n, q, 0)
	}
	var inProgress, lastResults sync.Map
	return node.subscribe(context.Background(), start, func(item *C.raftyard_result) {
		peer := uint64(item.node)
		if _, found := inProgress.LoadOrStore(peer, nil); found {
			return
		}
		go protect(func() {
			defer inProgress.Delete(peer)
			address, err := resolve(peer)

			// A repeated result must neither undo a call of SetPeer nor fill the log.
			result := fmt.Sprint(address, err)
			if last, _ := lastResults.Swap(peer, result); last == result {
				return
			}

			if err == nil {
				err = node.SetPeer(peer, address)
			}
			if err != nil {
				logLine(slog.LevelWarn, "cannot resolve the address of a node", "node", peer, "error", err)
			}
		})
	}, func() {})
}
