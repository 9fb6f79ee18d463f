// One Redis server on loopback that fsyncs before it replies, as the unreplicated reference. --groups sets the number
// of keys.
package main

import (
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/redis/rueidis"

	"raftyard/rivals/load"
)

var (
	pipeline    = flag.Bool("pipeline", true, "clients share one pipelined connection; otherwise each has its own")
	appendfsync = flag.String("appendfsync", "always", "anything else is not durable, and must fail the check of syncs")
)

type server struct{ client rueidis.Client }

func main() { load.Main(start) }

func start(options load.Options) (load.Cluster, error) {
	addresses, err := load.FreeAddresses(1)
	if err != nil {
		return nil, err
	}
	host, port, err := net.SplitHostPort(addresses[0])
	if err != nil {
		return nil, err
	}
	if err := os.Mkdir(options.NodeDir(0), 0o700); err != nil {
		return nil, err
	}
	err = load.StartServer("redis-server", "--bind", host, "--port", port, "--dir", options.NodeDir(0),
		"--appendonly", "yes", "--appendfsync", *appendfsync,
		"--save", "", "--auto-aof-rewrite-percentage", "0", "--loglevel", "warning")
	if err != nil {
		return nil, err
	}
	const bufferBytes = 64 << 10
	s := &server{}
	return s, load.Await("a connection", func() (err error) {
		s.client, err = rueidis.NewClient(rueidis.ClientOption{
			InitAddress: addresses, ForceSingleClient: true, DisableCache: true, DisableRetry: true,
			DisableAutoPipelining: !*pipeline, PipelineMultiplex: -1, RingScaleEachConn: 12,
			ReadBufferEachConn: bufferBytes, WriteBufferEachConn: bufferBytes,
		})
		return err
	})
}

func (s *server) Write(key int, value []byte) error {
	command := s.client.B().Set().Key(strconv.Itoa(key)).Value(rueidis.BinaryString(value)).Build()
	return s.client.Do(context.Background(), command).Error()
}

func (s *server) Applied() (int, error) {
	info, err := s.client.Do(context.Background(), s.client.B().Info().Section("persistence").Build()).ToString()
	if err != nil {
		return 0, err
	}
	// Saving is disabled, so this counter covers all changes.
	_, rest, _ := strings.Cut(info, "rdb_changes_since_last_save:")
	var changes int
	_, err = fmt.Sscan(rest, &changes)
	return changes, err
}
