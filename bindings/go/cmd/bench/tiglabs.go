package main

import (
	"errors"
	"fmt"
	"log"
	"path/filepath"
	"time"

	"raftyard/internal/load"
	"raftyard/internal/loopback"
	"raftyard/tiglabs/raft"
	"raftyard/tiglabs/raft/proto"
	"raftyard/tiglabs/raft/storage/wal"
)

func setUpTiglabs(groups int, dir string) (load.Client, error) {
	servers, err := startServers(dir)
	if err != nil {
		return load.Client{}, err
	}
	err = load.ForEach(groups, func(group int) error {
		for i := 1; i <= nodeCount; i++ {
			node := (group + i) % nodeCount
			storage, err := wal.NewStorage(filepath.Join(dir, fmt.Sprint("wal-", node+1), fmt.Sprint(group)), nil)
			if err != nil {
				return err
			}
			err = servers[node].CreateRaft(&raft.RaftConfig{
				ID: uint64(group + 1), Leader: uint64(group%nodeCount + 1), Term: 1,
				Peers: []proto.Peer{{ID: 1}, {ID: 2}, {ID: 3}}, Storage: storage, StateMachine: idleMachine{},
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	return load.Client{Write: func(group int, value []byte) error {
		for i := range nodeCount {
			if server := servers[(group+i)%nodeCount]; server.IsLeader(uint64(group + 1)) {
				_, err := server.Submit(uint64(group+1), value).Response()
				return err
			}
		}
		return raft.ErrNotLeader
	}}, err
}

func startServers(dir string) (servers [nodeCount]*raft.RaftServer, err error) {
	addresses, err := loopback.Addresses(2 * nodeCount)
	for i := 0; i < nodeCount && err == nil; i++ {
		config := raft.DefaultConfig()
		config.NodeID, config.TickInterval = uint64(i+1), 300*time.Millisecond
		config.HeartbeatAddr, config.ReplicateAddr, config.Resolver = addresses[2*i], addresses[2*i+1], sockets(addresses)
		config.DataDir = filepath.Join(dir, fmt.Sprint(i+1))
		servers[i], err = raft.NewRaftServer(config)
	}
	return servers, err
}

// sockets has two addresses for each node.
type sockets []string

func (s sockets) NodeAddress(node uint64, socket raft.SocketType) (string, error) {
	return s[2*(node-1)+uint64(socket)], nil
}

type idleMachine struct{}

func (idleMachine) Apply([]byte, uint64) (any, error)                        { return nil, nil }
func (idleMachine) ApplyMemberChange(*proto.ConfChange, uint64) (any, error) { return nil, nil }
func (idleMachine) Snapshot() (proto.Snapshot, error)                        { return nil, errors.ErrUnsupported }
func (idleMachine) ApplySnapshot([]proto.Peer, proto.SnapIterator) error {
	return errors.ErrUnsupported
}
func (idleMachine) HandleFatalEvent(fatal *raft.FatalError) { log.Fatal(fatal.Err) }
func (idleMachine) HandleLeaderChange(uint64)               {}
