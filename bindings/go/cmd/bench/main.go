// Bench measures what the Go package costs. It runs three durable nodes in one process, on storage that does nothing.
//
// Usage: bench PATH GROUPS SECONDS DIRECTORY
package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"raftyard"
	"raftyard/internal/load"
	"raftyard/internal/loopback"
)

const nodeCount = 3

func main() {
	load.Main(map[string]load.Setup{
		"engine":          blocking(setUpGroups(openEngines)),
		"store":           blocking(setUpGroups(openStore)),
		"cluster":         blocking(setUpCluster),
		"engine-async":    setUpGroups(openEngines),
		"store-async":     setUpGroups(openStore),
		"cluster-async":   setUpCluster,
		"engine-defaults": blocking(setUpGroups(openEnginesWithoutReuse)),
		"tiglabs":         setUpTiglabs,
	})
}

// blocking makes the load use one goroutine for each write in flight.
func blocking(setup load.Setup) load.Setup {
	return func(groups int, dir string) (load.Client, error) {
		client, err := setup(groups, dir)
		return load.Client{Write: client.Write}, err
	}
}

func startNodes[Node any](dir string, open func(raftyard.Config) (Node, error)) ([]Node, error) {
	addresses, err := loopback.Addresses(nodeCount)
	if err != nil {
		return nil, err
	}
	var peers []raftyard.Peer
	for i, address := range addresses {
		peers = append(peers, raftyard.Peer{ID: uint64(i + 1), Address: address})
	}
	nodes := make([]Node, nodeCount)
	for i, peer := range peers {
		nodes[i], err = open(raftyard.Config{
			ID: peer.ID, Dir: filepath.Join(dir, fmt.Sprint(peer.ID)), Listen: peer.Address, Peers: peers,
			Options: raftyard.Options{"cores": "1", "pin": "false"}, ReuseBuffers: true,
		})
		if err != nil {
			return nil, err
		}
	}
	return nodes, nil
}

func setUpGroups(open func(raftyard.Config) (*raftyard.Node, error)) load.Setup {
	return func(groups int, dir string) (load.Client, error) {
		nodes, err := startNodes(dir, open)
		if err != nil {
			return load.Client{}, err
		}
		err = load.ForEach(groups, func(group int) (err error) {
			config := raftyard.GroupConfig{Members: raftyard.Voters(1, 2, 3), PreferredLeader: uint64(group%nodeCount + 1)}
			// The leader comes last, so that it wins its first election.
			for i := 1; i <= nodeCount && err == nil; i++ {
				err = nodes[(group+i)%nodeCount].Group(uint64(group+1)).Create(context.Background(), config)
			}
			return err
		})
		leader := func(group int) raftyard.Group { return nodes[group%nodeCount].Group(uint64(group + 1)) }
		client := load.Client{Write: func(group int, value []byte) error {
			_, err := leader(group).Propose(context.Background(), value)
			return err
		}}
		client.Async = func(done func(error)) func(int, []byte) {
			receive := func(_ raftyard.Result, err error) { done(err) }
			// The call fails only if the node is closed.
			return func(group int, value []byte) { _ = leader(group).ProposeAsync(value, receive) }
		}
		return client, err
	}
}

func setUpCluster(groups int, dir string) (load.Client, error) {
	keys := make([][]byte, groups)
	for group := range keys {
		keys[group] = fmt.Appendf(nil, "%08d", group)
	}
	nodes, err := startNodes(dir, func(config raftyard.Config) (*raftyard.Cluster, error) {
		config.InitialSplits, config.Options["merge_bytes"] = keys[1:], "0"
		return raftyard.OpenCluster(config, &recordStore{records: map[string]raftyard.Record{}})
	})
	if err != nil {
		return load.Client{}, err
	}
	var status raftyard.ClusterStatus
	isStarting := func(partition raftyard.PartitionStatus) bool { return !partition.Measured || partition.Leader == 0 }
	err = load.Retry(func() (err error) {
		status, err = nodes[0].Status(context.Background())
		if err == nil && (!status.Settled || len(status.Partitions) != groups || slices.ContainsFunc(status.Partitions, isStarting)) {
			return errors.New("the cluster has not settled; use an empty directory or fewer groups")
		}
		return err
	})
	var leaders []uint64
	for _, partition := range status.Partitions {
		leaders = append(leaders, partition.Leader)
	}
	client := load.Client{Write: func(group int, value []byte) error {
		_, err := nodes[leaders[group]-1].Propose(context.Background(), keys[group], value)
		return err
	}}
	client.Async = func(done func(error)) func(int, []byte) {
		receive := func(_ []byte, err error) { done(err) }
		return func(group int, value []byte) { _ = nodes[leaders[group]-1].ProposeAsync(keys[group], value, receive) }
	}
	return client, err
}
