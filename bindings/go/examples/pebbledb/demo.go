package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"raftyard"
)

const (
	demoNodes      = 4
	demoKeys       = 250
	demoWriters    = 32
	demoValueBytes = 2000
	// This is far below a realistic size, so that a small database has several partitions.
	demoSplitBytes = 100_000
	demoTimeout    = 5 * time.Minute
	retryPause     = 100 * time.Millisecond
)

// A demo runs up to four nodes in this process.
type demo struct {
	dir   string
	peers []raftyard.Peer
	nodes []*node
}

// runDemo keeps its data in a temporary subdirectory of parent.
func runDemo(ctx context.Context, parent string, reserve func(count int) ([]string, error), out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, demoTimeout)
	defer cancel()
	addresses, err := reserve(demoNodes)
	if err != nil {
		return err
	}
	d := demo{peers: numbered(addresses)}
	if d.dir, err = os.MkdirTemp(parent, "pebbledb-demo-"); err != nil {
		return err
	}
	err = d.run(ctx, out)
	for _, n := range d.nodes {
		err = errors.Join(err, n.close())
	}
	return errors.Join(err, os.RemoveAll(d.dir))
}

// freeAddresses lets the system choose loopback ports.
func freeAddresses(count int) (addresses []string, err error) {
	for len(addresses) < count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer listener.Close()

		addresses = append(addresses, listener.Addr().String())
	}
	return addresses, nil
}

func (d *demo) run(ctx context.Context, out io.Writer) error {
	initial, added := d.peers[:3], d.peers[3]
	for _, peer := range initial {
		if err := d.start(raftyard.Config{ID: peer.ID, Listen: peer.Address, Peers: initial}); err != nil {
			return err
		}
	}
	fmt.Fprintf(out, "Writing %d keys through three nodes\n", demoKeys)
	pairs := make([]string, demoKeys)
	for i := range pairs {
		pairs[i] = fmt.Sprintf("key%04d=%0*d", i, demoValueBytes, i)
	}
	if err := fill(ctx, d.nodes, pairs); err != nil {
		return err
	}
	hasSplit := func(s raftyard.ClusterStatus) bool { return len(s.Partitions) >= 4 }
	if err := watch(ctx, d.nodes[0], out, hasSplit); err != nil {
		return err
	}

	fmt.Fprintln(out, "The partitions have split. Adding node 4")
	if err := retry(ctx, func() error { return d.nodes[0].cluster.AddNode(ctx, added) }); err != nil {
		return err
	}
	if err := d.start(raftyard.Config{ID: added.ID, Listen: added.Address, Join: []string{initial[0].Address}}); err != nil {
		return err
	}
	hasSpread := func(s raftyard.ClusterStatus) bool { return replicasOn(added.ID, s) > 0 }
	if err := watch(ctx, d.nodes[0], out, hasSpread); err != nil {
		return err
	}

	return retry(ctx, func() error {
		scanned, err := d.nodes[3].scan(ctx, "", fmt.Sprint(demoKeys+1))
		if err != nil {
			return err
		}
		if scanned != strings.Join(pairs, "\t") {
			return errors.New("the scan has not returned the written pairs")
		}
		_, err = fmt.Fprintf(out, "Node 4 has its share, and has returned all %d keys in order\n", demoKeys)
		return err
	})
}

func (d *demo) start(config raftyard.Config) error {
	config.Dir = filepath.Join(d.dir, fmt.Sprint(config.ID))
	config.Options = raftyard.Options{"split_bytes": fmt.Sprint(demoSplitBytes), "merge_bytes": fmt.Sprint(demoSplitBytes / 8)}
	// The nodes share a disk, so a nearly full disk is no reason to keep replicas away from the new node.
	config.Options["fill_percent_max"] = "100"

	n, err := openNode(withDemoOptions(config))
	if err == nil {
		d.nodes = append(d.nodes, n)
	}
	return err
}

func fill(ctx context.Context, nodes []*node, pairs []string) (err error) {
	results := make(chan error)
	for writer := range demoWriters {
		go func() {
			var err error
			for i := writer; i < len(pairs) && err == nil; i += demoWriters {
				key, value, _ := strings.Cut(pairs[i], "=")
				err = retry(ctx, func() error { return nodes[i%len(nodes)].write(ctx, commandPut, key, value) })
			}
			results <- err
		}()
	}
	for range demoWriters {
		if result := <-results; err == nil {
			err = result
		}
	}
	return err
}

// watch prints the placement whenever it changes, until the cluster is settled and has reached a goal.
func watch(ctx context.Context, n *node, out io.Writer, goal func(raftyard.ClusterStatus) bool) error {
	for shown := ""; ; time.Sleep(retryPause) {
		var status raftyard.ClusterStatus
		if err := retry(ctx, func() (err error) { status, err = n.cluster.Status(ctx); return err }); err != nil {
			return err
		}
		var replicas []int
		for _, node := range status.Nodes {
			replicas = append(replicas, replicasOn(node.ID, status))
		}
		if line := fmt.Sprintf("  partitions: %2d   replicas per node: %v", len(status.Partitions), replicas); line != shown {
			fmt.Fprintln(out, line)
			shown = line
		}
		if status.Settled && goal(status) {
			return nil
		}
	}
}

// retry repeats a request even if its outcome is unknown, so the request must be idempotent.
func retry(ctx context.Context, request func() error) error {
	for {
		if err := request(); ctx.Err() != nil || !(raftyard.IsRetryable(err) || raftyard.IsOutcomeUnknown(err)) {
			return err
		}
		time.Sleep(retryPause)
	}
}
