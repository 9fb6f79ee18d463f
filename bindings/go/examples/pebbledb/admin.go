package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"raftyard/pebblestore"
)

// How long an operator's connection may take to send a request, or stay idle.
const adminReadTimeout = 5 * time.Minute

// startAdmin serves the status page, the metrics, the probes /livez and /readyz, and all commands of
// `raftyard partitions`, until the result is closed.
func (n *node) startAdmin(address string) (io.Closer, error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("%w; choose another address for --admin", err)
	}

	server := &http.Server{Handler: n.cluster, ReadTimeout: adminReadTimeout}
	go server.Serve(listener)
	return server, nil
}

// runRecovery returns an exit code. The library parses all arguments after an optional --dir.
func runRecovery(arguments []string, stdout, stderr io.Writer) int {
	flags := flag.NewFlagSet("recover", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	dir := flags.String("dir", ".", "The node's directory")

	err := flags.Parse(arguments)
	step := flags.Args()
	if errors.Is(err, flag.ErrHelp) {
		step = []string{"help"}
	} else if err != nil {
		fmt.Fprintf(stderr, "error: %v; write the command as: recover --dir DIRECTORY STEP [FLAGS]\n", err)
		return 2
	}

	return pebblestore.Recover(*dir, storeOptions, step, stdout, stderr)
}
