//go:build cgo && linux

package raft

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"syscall"
	"time"

	"raftyard/tiglabs/raft/logger"
)

const (
	// helloTimeout is how long a new connection may take to name its destination.
	helloTimeout = 5 * time.Second
	// acceptPause follows an error such as too many open files, which would repeat at once.
	acceptPause = 100 * time.Millisecond
)

// The library's first frame, as in docs/internals/wire.md. The offsets of the nodes are relative to the body.
const (
	wireMagic       = "RYDF"
	wireHeaderBytes = 20
	payloadLengthAt = 8
	helloSenderAt   = 12
	helloReceiverAt = 48
	payloadBytesMax = 256
)

// listen opens the port of each core. All logs of the server share these ports.
func listen(config *Config) (ports []*net.TCPListener, err error) {
	address, err := net.ResolveTCPAddr("tcp", config.ReplicateAddr)
	cores, _ := strconv.Atoi(strings.TrimSpace(config.Options["cores"])) // The library reports an invalid value.

	for err == nil && len(ports) < max(cores, 1) {
		var port *net.TCPListener
		if port, err = net.ListenTCP("tcp", address); err == nil {
			ports = append(ports, port)
			address.Port++
		}
	}

	if err != nil {
		return ports, fmt.Errorf("raft: %w; set ReplicateAddr to a free port of this host", err)
	}
	return ports, nil
}

// acceptAll serves a port until the server stops.
func acceptAll(h *host, port *net.TCPListener, core uint16) {
	for h.ctx.Err() == nil {
		connection, err := port.AcceptTCP()
		if err == nil {
			go dispatch(h, connection, core)
		} else if pause(h.ctx, acceptPause) {
			logger.Warn("node %d cannot accept a connection: %v", h.config.NodeID, err)
		}
	}
}

// dispatch serves a connection for calls, or passes the socket to the log that was dialled, so that no entry is copied
// through Go. If that log is not open, the peer dials again later.
func dispatch(h *host, connection *net.TCPConn, core uint16) {
	defer connection.Close()
	defer context.AfterFunc(h.ctx, func() { connection.Close() })()

	connection.SetDeadline(time.Now().Add(helloTimeout))
	header, err := peek(connection, wireHeaderBytes)
	if err != nil {
		return
	}
	if string(header) == callGreeting {
		h.calls.serve(connection)
		return
	}

	payloadBytes := binary.LittleEndian.Uint32(header[payloadLengthAt:])
	if !strings.HasPrefix(string(header), wireMagic) || payloadBytes > payloadBytesMax {
		h.strangeProtocol.Do(func() {
			logger.Warn("%v uses another protocol; switch all nodes of a raft at the same time", connection.RemoteAddr())
		})
		return
	}

	bodyAt := wireHeaderBytes + int(payloadBytes)
	hello, err := peek(connection, bodyAt+helloReceiverAt+8)
	if err != nil {
		return
	}

	sender := binary.LittleEndian.Uint64(hello[bodyAt+helloSenderAt:])
	receiver := h.disks.find(binary.LittleEndian.Uint64(hello[bodyAt+helloReceiverAt:]))
	if receiver == nil || receiver.addresses.add(sender) != nil {
		return
	}
	if err := receiver.node.Accept(core, connection); err != nil && receiver.ctx.Err() == nil {
		logger.Warn("the log in %s cannot accept a connection: %v", receiver.home, err)
	}
}

// peek waits for the first bytes of a connection, and leaves them unread.
func peek(connection *net.TCPConn, length int) ([]byte, error) {
	raw, err := connection.SyscallConn()
	if err != nil {
		return nil, err
	}

	data := make([]byte, length)
	received := 0
	err = raw.Read(func(descriptor uintptr) (isDone bool) {
		var failure error
		received, _, failure = syscall.Recvfrom(int(descriptor), data, syscall.MSG_PEEK)
		return failure != syscall.EAGAIN && (received <= 0 || received == length)
	})

	if err == nil && received != length {
		err = io.ErrUnexpectedEOF
	}
	return data, err
}
