package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"raftyard"
)

const (
	lineBytesMax = 1 << 20
	// The pause after a failed Accept, for example when the process has run out of file descriptors.
	acceptPause = 100 * time.Millisecond
)

// serveAll serves each client on its own goroutine, until the listener is closed.
func (n *node) serveAll(ctx context.Context, listener net.Listener) {
	for {
		switch client, err := listener.Accept(); {
		case err == nil:
			go n.serve(ctx, client)
		case errors.Is(err, net.ErrClosed):
			return
		default:
			time.Sleep(acceptPause)
		}
	}
}

func (n *node) serve(ctx context.Context, client net.Conn) {
	defer client.Close()
	reader := bufio.NewReaderSize(client, lineBytesMax)
	for {
		line, err := reader.ReadSlice('\n')
		if len(line) == 0 {
			return
		}
		var reply string
		if err == nil {
			reply = formatReply(n.execute(ctx, string(line)))
		} else {
			// The line is too long, or the client has closed the connection in the middle of it.
			reply = fmt.Sprintf("error a request must end with a line break within %d bytes", lineBytesMax)
		}
		for errors.Is(err, bufio.ErrBufferFull) {
			_, err = reader.ReadSlice('\n')
		}
		if _, err := fmt.Fprintln(client, reply); err != nil {
			return
		}
	}
}

func formatReply(text string, err error) string {
	switch {
	case raftyard.IsOutcomeUnknown(err):
		return "unknown " + err.Error()
	case err != nil:
		return "error " + err.Error()
	}
	return strings.TrimSuffix("ok "+text, " ")
}
