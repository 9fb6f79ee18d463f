// Three dragonboat nodes in this process, linked by TCP on loopback. With --records, each node has a Pebble database.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"
	"sync/atomic"

	"github.com/cockroachdb/pebble"
	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/plugin/tan"
	"github.com/lni/dragonboat/v4/statemachine"

	"raftyard/rivals/load"
)

// tanGroupsMax keeps tan from filling the disk: it allocates 64 MiB for every replica.
const tanGroupsMax = 48

var (
	useTan      = flag.Bool("tan", false, "use the tan log in place of Pebble")
	workers     = flag.Uint64("workers", 1, "step workers, apply workers and Pebble instances of each node")
	memtableMiB = flag.Uint64("memtable-mib", 4, "size of the write buffer of the log's Pebble")
	cacheMiB    = flag.Int64("cache-mib", 64, "size of each node's cache for --records")
	tickMs      = flag.Uint64("tick-ms", 500, "time between two heartbeats of a group")
)

type cluster struct {
	hosts [load.Nodes]*dragonboat.NodeHost
	// stores are nil without --records.
	stores [load.Nodes]*pebble.DB
	groups []group
}

type group struct {
	session  *client.Session
	replicas [load.Nodes]counter
}

func main() {
	for _, name := range []string{"config", "dragonboat", "logdb", "pebblekv", "raft", "rsm", "tan", "transport"} {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}
	load.Main(start)
}

func start(options load.Options) (load.Cluster, error) {
	if *useTan && options.Groups > tanGroupsMax {
		return nil, fmt.Errorf("tan allocates 192 MiB per group: at most %d groups", tanGroupsMax)
	}
	addresses, err := load.FreeAddresses(load.Nodes)
	if err != nil {
		return nil, err
	}
	c := &cluster{groups: make([]group, options.Groups)}
	members := map[uint64]string{}
	for node, address := range addresses {
		members[uint64(node+1)] = address
		if c.hosts[node], err = dragonboat.NewNodeHost(hostConfig(options.NodeDir(node), address)); err != nil {
			return nil, err
		}
		if options.Records > 0 {
			if c.stores[node], err = openStore(filepath.Join(options.NodeDir(node), "store")); err != nil {
				return nil, err
			}
		}
	}
	started := make(chan error, load.Nodes)
	for node := range c.hosts {
		go func() { started <- c.startReplicas(node, members) }()
	}
	for range c.hosts {
		if err := <-started; err != nil {
			return nil, err
		}
	}
	for group := range c.groups {
		c.groups[group].session = c.hosts[0].GetNoOPSession(uint64(group + 1))
		if err := load.Await("a leader", func() error { _, err := c.leader(group); return err }); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func hostConfig(dir, address string) config.NodeHostConfig {
	expert := config.GetDefaultExpertConfig()
	expert.Engine.ExecShards, expert.Engine.ApplyShards, expert.LogDB.Shards = *workers, *workers, *workers
	expert.LogDB.KVWriteBufferSize = *memtableMiB << 20
	if *useTan {
		expert.LogDBFactory = tan.Factory
	}
	return config.NodeHostConfig{NodeHostDir: dir, RaftAddress: address, RTTMillisecond: *tickMs, Expert: expert}
}

func (c *cluster) startReplicas(node int, members map[uint64]string) error {
	for group := range c.groups {
		replica := config.Config{ShardID: uint64(group + 1), ReplicaID: uint64(node + 1), HeartbeatRTT: 1, ElectionRTT: 100}
		// One replica campaigns early, so that leaders are spread evenly and no election interrupts a window.
		if group%load.Nodes == node {
			replica.ElectionRTT = 3
		}
		if err := c.startReplica(node, members, replica, &c.groups[group].replicas[node]); err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) startReplica(node int, members map[uint64]string, replica config.Config, commands *counter) error {
	if c.stores[node] == nil {
		machine := func(_, _ uint64) statemachine.IStateMachine { return commands }
		return c.hosts[node].StartReplica(members, false, machine, replica)
	}

	machine := func(shard, _ uint64) statemachine.IOnDiskStateMachine {
		return newStoredReplica(c.stores[node], shard, &commands.applied)
	}
	return c.hosts[node].StartOnDiskReplica(members, false, machine, replica)
}

func (c *cluster) leader(group int) (*dragonboat.NodeHost, error) {
	replica, _, known, err := c.hosts[group%load.Nodes].GetLeaderID(uint64(group + 1))
	if err != nil {
		return nil, err
	}
	if !known {
		return nil, fmt.Errorf("group %d has no leader", group)
	}
	return c.hosts[replica-1], nil
}

func (c *cluster) Write(group int, value []byte) error {
	host, err := c.leader(group)
	if err != nil {
		return err
	}
	// SyncPropose would cost a context and a timer for each operation.
	request, err := host.Propose(c.groups[group].session, value, load.AnswerTimeout)
	if errors.Is(err, dragonboat.ErrSystemBusy) {
		return load.ErrBusy
	}
	if err != nil {
		return err
	}
	defer request.Release()
	if result := <-request.AppliedC(); !result.Completed() {
		return errors.New("the proposal was dropped or timed out")
	}
	return nil
}

func (c *cluster) Read(group int) (uint64, error) {
	applied, err := c.lookup(group, nil)
	if err != nil {
		return 0, err
	}
	return applied.(uint64), nil
}

func (c *cluster) Get(group int, key []byte) ([]byte, error) {
	value, err := c.lookup(group, key)
	if err != nil {
		return nil, err
	}
	return value.([]byte), nil
}

// lookup runs a query on the leader, after a ReadIndex.
func (c *cluster) lookup(group int, query any) (any, error) {
	host, err := c.leader(group)
	if err != nil {
		return nil, err
	}

	// SyncRead would cost a context and a timer for each operation.
	request, err := host.ReadIndex(uint64(group+1), load.AnswerTimeout)
	if err != nil {
		return nil, err
	}
	defer request.Release()
	if result := <-request.AppliedC(); !result.Completed() {
		return nil, errors.New("the read was dropped or timed out")
	}

	return host.ReadLocalNode(request, query)
}

func (c *cluster) Applied() (int, error) {
	sum := 0
	for group := range c.groups {
		most := 0
		for node := range load.Nodes {
			most = max(most, int(c.groups[group].replicas[node].applied.Load()))
		}
		sum += most
	}
	return sum, nil
}

// counter is a state machine that counts its commands. Snapshots are turned off.
type counter struct{ applied atomic.Uint64 }

func (c *counter) Update(statemachine.Entry) (statemachine.Result, error) {
	return statemachine.Result{Value: c.applied.Add(1)}, nil
}

func (c *counter) Lookup(any) (any, error) { return c.applied.Load(), nil }

func (*counter) SaveSnapshot(io.Writer, statemachine.ISnapshotFileCollection, <-chan struct{}) error {
	return errors.ErrUnsupported
}

func (*counter) RecoverFromSnapshot(io.Reader, []statemachine.SnapshotFile, <-chan struct{}) error {
	return errors.ErrUnsupported
}

func (*counter) Close() error { return nil }
