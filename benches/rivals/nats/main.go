// Three NATS servers on loopback. A group is a JetStream stream with three replicas, written at its leader.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"raftyard/rivals/load"
)

// Without sync_interval, JetStream replies before syncing, and syncs only every two minutes.
const serverConfig = `
server_name: node%d
listen: %q
jetstream { store_dir: %q, sync_interval: always }
cluster { name: rivals, listen: %q, routes: ["nats://%s", "nats://%s"] }
`

type cluster []group

type group struct {
	subject string
	stream  jetstream.Stream
	leader  jetstream.JetStream
}

func main() { load.Main(start) }

func start(options load.Options) (load.Cluster, error) {
	addresses, err := startServers(options)
	if err != nil {
		return nil, err
	}
	clients := map[string]jetstream.JetStream{}
	for _, address := range addresses {
		err := load.Await("a connection", func() error {
			connection, err := nats.Connect(address, nats.NoReconnect())
			if err == nil {
				clients[connection.ConnectedServerName()], err = jetstream.New(connection)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	c := make(cluster, options.Groups)
	for group := range c {
		c[group].subject = fmt.Sprint("g", group)
		if err := load.Await("a stream", func() error { return c[group].create(clients) }); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// startServers returns the client addresses.
func startServers(options load.Options) ([]string, error) {
	addresses, err := load.FreeAddresses(2 * load.Nodes)
	if err != nil {
		return nil, err
	}
	clients, peers := addresses[:load.Nodes], addresses[load.Nodes:]
	for node := range load.Nodes {
		dir := options.NodeDir(node)
		config := fmt.Appendf(nil, serverConfig,
			node, clients[node], dir, peers[node], peers[(node+1)%load.Nodes], peers[(node+2)%load.Nodes])
		if err := os.WriteFile(dir+".conf", config, 0o600); err != nil {
			return nil, err
		}
		if err := load.StartServer("nats-server", "--config", dir+".conf"); err != nil {
			return nil, err
		}
	}
	return clients, nil
}

func (g *group) create(clients map[string]jetstream.JetStream) error {
	// A request that arrives before the servers have elected a leader never gets a response.
	bounded, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
	defer cancel()
	config := jetstream.StreamConfig{Name: g.subject, Replicas: load.Nodes, Storage: jetstream.FileStorage}
	stream, err := clients["node0"].CreateStream(bounded, config)
	if err != nil {
		return err
	}
	placement := stream.CachedInfo().Cluster
	if placement == nil || clients[placement.Leader] == nil {
		return fmt.Errorf("stream %s has no leader", g.subject)
	}
	g.stream, g.leader = stream, clients[placement.Leader]
	return nil
}

func (c cluster) Write(group int, value []byte) error {
	_, err := c[group].leader.Publish(context.Background(), c[group].subject, value)
	return err
}

func (c cluster) Applied() (int, error) {
	sum := 0
	for _, group := range c {
		info, err := group.stream.Info(context.Background())
		if err != nil {
			return 0, err
		}
		sum += int(info.State.Msgs)
	}
	return sum, nil
}
