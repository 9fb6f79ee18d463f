package main

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"

	"raftyard/internal/loopback"
)

func TestTheDemonstrationSplitsAndSpreadsOverAFourthNode(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	err := runDemo(context.Background(), t.TempDir(), loopback.Addresses, &out)
	if err != nil || !strings.Contains(out.String(), "keys in order") {
		t.Fatal(err, "\n", out.String())
	}
}

func TestANodeServesClientsAndKeepsItsDataAcrossARestart(t *testing.T) {
	t.Parallel()
	addresses := must(loopback.Addresses(2))
	s := must(parseFlags([]string{
		"--id=1", "--dir", t.TempDir(), "--listen", addresses[0], "--initial", addresses[0], "--clients", addresses[1],
		"--option=request_timeout=2m", "--option=proposal_timeout=1m",
	}))
	s.InitialSplits = [][]byte{[]byte("m")}
	listener := must(net.Listen("tcp", s.clients))
	defer listener.Close()
	// send starts the node, sends all requests on one connection, and stops the node.
	send := func(requests string) string {
		n, client := must(openNode(withDemoOptions(s.Config))), must(net.Dial("tcp", s.clients)).(*net.TCPConn)
		defer func() { check(n.close()) }()
		defer client.Close()
		go n.serve(context.Background(), must(listener.Accept()))
		must(io.WriteString(client, requests))
		check(client.CloseWrite())
		return string(must(io.ReadAll(client)))
	}

	invalid := []string{"", "get b", "put a=b c", "put a b\tc", "scan -1", "remove -1", "add 2",
		"get " + strings.Repeat("k", keyBytesMax+1), "put a " + strings.Repeat("v", 2*lineBytesMax), "put unfinished line"}
	replies := send("put a x y\nappend a z\r\nput b 2\nput c\nput z 3\ndelete b\n" + strings.Join(invalid, "\n"))
	if !strings.HasPrefix(replies, strings.Repeat("ok\n", 6)) || strings.Count(replies, "\nerror ") != len(invalid) {
		t.Error(replies)
	}
	expect(t, send("get a\nget c\nscan 9\nscan 1\nscan b 2\n"), "ok x yz\nok\nok a=x yz\tc=\tz=3\nok a=x yz\nok c=\tz=3\n")
}

func TestInvalidArgumentsAreRejectedWithARemedy(t *testing.T) {
	for _, arguments := range []string{"serve", "node", "node --id=x", "node --size=1", "node extra"} {
		if err := run(context.Background(), strings.Fields(arguments)); err == nil || !strings.Contains(err.Error(), "--help") {
			t.Errorf("%s: %v", arguments, err)
		}
	}
}
