//go:build cgo && linux

package raft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/rpc"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	// callGreeting starts a connection for calls in both directions, and has the length of the library's frame header.
	callGreeting = wireMagic + "\xfftiglabs calls 1"

	dialTimeout = 3 * time.Second
	// redialPause is how long the outcome of a failed attempt stays valid.
	redialPause = 20 * time.Millisecond

	// tcpUserTimeout is the socket option that closes a connection whose data stays unacknowledged.
	tcpUserTimeout = 18
)

// callEnvelope is the argument of the only method. net/rpc needs a type that is exported or has no name.
type callEnvelope = struct {
	Cluster  string
	From, To uint64
	Data     []byte
	// ReadsEmptyReply is false for a caller of release 0.1.5, which does not recognize an empty reply as a rejection.
	ReadsEmptyReply bool
}

// rpcPeers carries the calls between servers. It must not depend on any disk.
type rpcPeers struct {
	ctx     context.Context
	config  *Config
	handler func(from uint64, data []byte) []byte
	// callers is the set of servers that the resolver has known. An application forgets a node that it is removing.
	callers sync.Map

	mu    sync.Mutex
	links map[uint64]*link
}

// link is one attempt to connect to a server. The other fields are valid once ready is closed.
type link struct {
	ready chan struct{}
	// earlier is the error of the previous attempt, unless the server has refused that attempt.
	earlier error

	client  *rpc.Client
	err     error
	expires time.Time
}

func (s *rpcPeers) call(ctx context.Context, server uint64, data []byte) ([]byte, error) {
	reply, err := s.attempt(ctx, server, data)
	if err == rpc.ErrShutdown {
		// The connection had already been closed, so the call was not sent.
		return s.attempt(ctx, server, data)
	}
	return reply, err
}

func (s *rpcPeers) attempt(ctx context.Context, server uint64, data []byte) ([]byte, error) {
	current, err := s.connect(ctx, server)
	if err != nil {
		return nil, err
	}

	var reply []byte
	done := make(chan error, 1)
	go func() {
		request := callEnvelope{s.cluster(), s.config.NodeID, server, data, true}
		err := convertRejection(current.client.Call("server.Handle", request, &reply))
		if err == nil && len(reply) == 0 && !isSurvey(data) {
			err = errStranger
		}

		if err != nil && err != errStranger {
			s.disconnect(server, current)
		}
		done <- err
	}()

	select {
	case err := <-done:
		return reply, err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// connect does not wait for a server that was silent before, so that a dead host does not delay every raft.
func (s *rpcPeers) connect(ctx context.Context, server uint64) (*link, error) {
	current := s.link(server)
	if current.earlier != nil && !isClosed(current.ready) {
		return nil, current.earlier
	}

	select {
	case <-current.ready:
		return current, current.err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (s *rpcPeers) link(server uint64) *link {
	s.mu.Lock()
	defer s.mu.Unlock()

	old := s.links[server]
	if old != nil && (!old.hasFailed() || time.Now().Before(old.expires)) {
		return old
	}

	next := &link{ready: make(chan struct{})}
	if old != nil && isSilence(old.err) {
		next.earlier = old.err
	}
	s.links[server] = next

	go func() {
		defer close(next.ready)

		next.client, next.err = s.dial(server)
		next.expires = time.Now().Add(redialPause)
	}()
	return next
}

func (l *link) hasFailed() bool { return isClosed(l.ready) && l.err != nil }

func isSilence(err error) bool {
	failure, ok := errors.AsType[net.Error](err)
	return ok && failure.Timeout() || errors.Is(err, syscall.EHOSTUNREACH)
}

func (s *rpcPeers) dial(server uint64) (*rpc.Client, error) {
	address, err := s.config.Resolver.NodeAddress(server, Replicate)
	if err != nil {
		return nil, err
	}
	s.callers.Store(server, true)

	dialer := net.Dialer{Timeout: dialTimeout, KeepAlive: time.Second, Control: limitSilence}
	connection, err := dialer.DialContext(s.ctx, "tcp", strings.TrimSpace(address))
	if err != nil {
		return nil, err
	}

	if err := greet(connection); err != nil {
		connection.Close()
		return nil, err
	}
	return rpc.NewClient(connection), nil
}

func limitSilence(_, _ string, raw syscall.RawConn) error {
	return raw.Control(func(descriptor uintptr) {
		// Without the option, a dead connection is only noticed later.
		syscall.SetsockoptInt(int(descriptor), syscall.IPPROTO_TCP, tcpUserTimeout, int(dialTimeout.Milliseconds()))
	})
}

func greet(connection net.Conn) error {
	connection.SetDeadline(time.Now().Add(dialTimeout))
	if _, err := io.WriteString(connection, callGreeting); err != nil {
		return err
	}

	reply := make([]byte, len(callGreeting))
	switch _, err := io.ReadFull(connection, reply); {
	case err != nil:
		return err
	case string(reply) == callGreeting:
		return connection.SetDeadline(time.Time{})
	}
	return fmt.Errorf("%v uses another protocol; check the resolver and that node's version", connection.RemoteAddr())
}

func (s *rpcPeers) disconnect(server uint64, broken *link) {
	s.mu.Lock()
	if s.links[server] == broken {
		delete(s.links, server)
	}
	s.mu.Unlock()

	if <-broken.ready; broken.client != nil {
		broken.client.Close()
	}
}

// close must follow the end of the context, which keeps new links from connecting.
func (s *rpcPeers) close() {
	s.mu.Lock()
	defer s.mu.Unlock()

	for server, current := range s.links {
		go s.disconnect(server, current)
	}
}

// serve returns when the connection is closed.
func (s *rpcPeers) serve(connection net.Conn) {
	server := rpc.NewServer()
	if server.RegisterName("server", s) == nil && greet(connection) == nil {
		server.ServeConn(connection)
	}
}

// errStranger leaves the connection open, because the resolver may learn the caller at any time.
var errStranger = errors.New("the node's resolver does not know this node yet")

// isSurvey reports whether a call is accepted from any server. A leader surveys a new member before that member's
// application knows the leader.
func isSurvey(data []byte) bool {
	return len(data) > 0 && data[0] == callSurvey
}

// Handle is exported for net/rpc. It rejects an unknown caller with an empty reply, which no other call except a survey
// can have.
func (s *rpcPeers) Handle(request callEnvelope, reply *[]byte) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("the call has panicked: %v", value)
		}
	}()

	if request.To != s.config.NodeID || request.Cluster != s.cluster() {
		return fmt.Errorf("its address belongs to node %d of cluster %s; check the resolver", s.config.NodeID, s.cluster())
	}

	if !s.admit(request.From) && !isSurvey(request.Data) {
		return rejectionFor(request)
	}

	*reply = s.handler(request.From, request.Data)
	return nil
}

// admit also forgets a failed attempt to reach the caller, which is evidently running.
func (s *rpcPeers) admit(caller uint64) bool {
	if _, isKnown := s.callers.Load(caller); !isKnown {
		if _, err := s.config.Resolver.NodeAddress(caller, Replicate); err != nil {
			return false
		}
		s.callers.Store(caller, true)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if current := s.links[caller]; current != nil && current.hasFailed() {
		delete(s.links, caller)
	}
	return true
}

func (s *rpcPeers) cluster() string {
	if text, isSet := s.config.Options["cluster"]; isSet {
		return strings.TrimSpace(text)
	}
	return "1"
}
