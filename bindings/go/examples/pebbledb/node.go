package main

import (
	"errors"
	"maps"
	"path/filepath"
	"time"

	"raftyard"
)

// How long a node that closes waits for other nodes to take over its leaders.
const handoverTimeout = 5 * time.Second

// A node is a running member of the database.
type node struct {
	cluster *raftyard.Cluster
	store   *store
}

// openNode keeps the log and the database in subdirectories of config.Dir.
func openNode(config raftyard.Config) (*node, error) {
	store, err := openStore(filepath.Join(config.Dir, "data"), nil)
	if err != nil {
		return nil, err
	}
	options := raftyard.Options{"segment_bytes": "16MiB", "policy_interval": "500ms"}
	maps.Copy(options, config.Options)
	config.Dir, config.Options, config.ConcurrentBatches = filepath.Join(config.Dir, "log"), options, true
	// Pebble copies the keys and the values into its batch.
	config.ReuseBuffers = true
	cluster, err := raftyard.OpenCluster(config, store)
	if err != nil {
		return nil, errors.Join(err, store.db.Close())
	}
	return &node{cluster, store}, nil
}

func (n *node) close() error {
	err := n.cluster.CloseGracefully(handoverTimeout)
	if errors.Is(err, raftyard.ErrEngineTimedOut) {
		// A callback is still using the database.
		return err
	}
	return errors.Join(err, n.store.db.Close())
}

// numbered gives the addresses the ids 1, 2, 3 and so on.
func numbered(addresses []string) (peers []raftyard.Peer) {
	for i, address := range addresses {
		peers = append(peers, raftyard.Peer{ID: uint64(i + 1), Address: address})
	}
	return peers
}
