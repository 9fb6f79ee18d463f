package pebblestore

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"raftyard"
)

// A Node is a running member of a cluster, together with its store.
type Node struct {
	*raftyard.Cluster
	Store *Store
}

// OpenCluster opens a store and starts a node on it. The subdirectories "data" and "log" of config.Dir hold the store
// and the log. For other locations, call [Open] and [raftyard.OpenCluster] yourself.
func OpenCluster(config raftyard.Config, options Options) (*Node, error) {
	if config.Dir == "" {
		return nil, errors.New("the node has no directory; set Config.Dir")
	}

	store, err := Open(filepath.Join(config.Dir, "data"), options)
	if err != nil {
		return nil, err
	}

	config.Dir = filepath.Join(config.Dir, "log")
	config.ConcurrentBatches = true
	config.ReuseBuffers = true

	cluster, err := raftyard.OpenCluster(config, store)
	if err != nil {
		return nil, closeAfterNode(store, err)
	}
	return &Node{Cluster: cluster, Store: store}, nil
}

// Recover is [raftyard.Recover] for the directory of a stopped node that was started with [OpenCluster].
func Recover(dir string, options Options, arguments []string, stdout, stderr io.Writer) int {
	data := filepath.Join(dir, "data")
	open := func() (raftyard.PartitionStore, error) {
		if _, err := os.Stat(data); err != nil {
			return nil, fmt.Errorf("%w; check the node's directory", err)
		}
		return Open(data, options)
	}

	return raftyard.Recover(open, filepath.Join(dir, "log"), arguments, stdout, stderr)
}

// Close stops the node, and closes its store.
func (n *Node) Close() error {
	return closeAfterNode(n.Store, n.Cluster.Close())
}

// CloseGracefully is like Close, but first waits for at most timeout until other nodes have taken over the leaders.
func (n *Node) CloseGracefully(timeout time.Duration) error {
	return closeAfterNode(n.Store, n.Cluster.CloseGracefully(timeout))
}

func closeAfterNode(store *Store, nodeErr error) error {
	if errors.Is(nodeErr, raftyard.ErrEngineTimedOut) {
		// A callback is still using the store.
		return nodeErr
	}
	return errors.Join(nodeErr, store.Close())
}
