// Three etcd servers on loopback, and one gRPC connection to their leader. etcd has one group, so --groups sets the
// number of keys.
package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"raftyard/rivals/load"
)

type cluster struct{ leader etcdserverpb.KVClient }

func main() { load.Main(start) }

func start(options load.Options) (load.Cluster, error) {
	addresses, err := load.FreeAddresses(2 * load.Nodes)
	if err != nil {
		return nil, err
	}
	clients, peers := addresses[:load.Nodes], addresses[load.Nodes:]
	var members []string
	for node, peer := range peers {
		members = append(members, fmt.Sprintf("node%d=http://%s", node, peer))
	}
	for node := range load.Nodes {
		client, peer := "http://"+clients[node], "http://"+peers[node]
		err := load.StartServer("etcd",
			"--name", fmt.Sprint("node", node), "--data-dir", options.NodeDir(node),
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--initial-cluster", strings.Join(members, ","),
			"--snapshot-count", "100000000", "--logger", "zap", "--log-level", "error")
		if err != nil {
			return nil, err
		}
	}
	c := &cluster{}
	node := 0
	return c, load.Await("a leader", func() error {
		node = (node + 1) % load.Nodes
		return c.connectIfLeader(clients[node])
	})
}

func (c *cluster) connectIfLeader(address string) error {
	connection, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		return err
	}
	bounded, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	status, err := etcdserverpb.NewMaintenanceClient(connection).Status(bounded, &etcdserverpb.StatusRequest{})
	if err == nil && status.Leader != status.Header.MemberId {
		err = fmt.Errorf("%s does not lead", address)
	}
	if err != nil {
		return errors.Join(err, connection.Close())
	}
	c.leader = etcdserverpb.NewKVClient(connection)
	return nil
}

func (c *cluster) Write(key int, value []byte) error {
	_, err := c.leader.Put(context.Background(), &etcdserverpb.PutRequest{Key: []byte(strconv.Itoa(key)), Value: value})
	return err
}

func (c *cluster) Applied() (int, error) {
	answer, err := c.leader.Range(context.Background(), &etcdserverpb.RangeRequest{Key: []byte("0")})
	if err != nil {
		return 0, err
	}
	// An empty store has revision 1, and every put adds one.
	return int(answer.Header.Revision - 1), nil
}
