package main

import (
	"maps"
	"path/filepath"
	"time"

	"raftyard"
	"raftyard/pebblestore"
)

// How long a node that closes waits for other nodes to take over its leaders.
const handoverTimeout = 5 * time.Second

var storeOptions = pebblestore.Options{Apply: applyCommand, Query: serveQuery}

// A node is a running member of the database.
type node struct {
	cluster *pebblestore.Node
	// The path is fixed, so that a client cannot read or overwrite other files.
	backupPath string
}

// withDemoOptions adds the settings that suit a small demonstration, unless config has other values for them.
func withDemoOptions(config raftyard.Config) raftyard.Config {
	options := raftyard.Options{"segment_bytes": "16MiB", "policy_interval": "500ms"}
	maps.Copy(options, config.Options)
	config.Options = options
	return config
}

// openNode keeps the log and the database in subdirectories of config.Dir.
func openNode(config raftyard.Config) (*node, error) {
	cluster, err := pebblestore.OpenCluster(config, storeOptions)
	if err != nil {
		return nil, err
	}
	return &node{cluster, filepath.Join(config.Dir, "backup")}, nil
}

func (n *node) close() error {
	return n.cluster.CloseGracefully(handoverTimeout)
}

// numbered gives the addresses the ids 1, 2, 3 and so on.
func numbered(addresses []string) (peers []raftyard.Peer) {
	for i, address := range addresses {
		peers = append(peers, raftyard.Peer{ID: uint64(i + 1), Address: address})
	}
	return peers
}
