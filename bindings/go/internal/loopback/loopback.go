// Package loopback finds free ports for the nodes of tests and benchmarks.
package loopback

import (
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
)

// As in the Rust tests, a process reserves a block of ports by listening on the block's first port.
const (
	lowestPort = 12_000
	blockPorts = 100
	blockCount = 200
)

var (
	mutex     sync.Mutex
	next, end int
	// The garbage collector would close a listener that is unreachable.
	guards []net.Listener
)

// Addresses returns free loopback addresses. No port is returned twice, even across concurrent processes.
func Addresses(count int) ([]string, error) {
	mutex.Lock()
	defer mutex.Unlock()
	var addresses []string
	for ; len(addresses) < count; next++ {
		if next == end && !reserveBlock(false) && !reserveBlock(true) {
			return nil, errors.New("no block of loopback ports is free; run fewer tests at once")
		}
		if probe, err := listen(next); err == nil && probe.Close() == nil {
			addresses = append(addresses, probe.Addr().String())
		}
	}
	return addresses, nil
}

// reserveBlock looks either inside or outside the range that the system uses for outgoing connections.
func reserveBlock(amongOutgoing bool) bool {
	low, high := 32_768, 60_999
	if text, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range"); err == nil {
		_, _ = fmt.Sscan(string(text), &low, &high)
	}
	for step := range blockCount {
		first := lowestPort + (os.Getpid()+step)%blockCount*blockPorts
		if (first <= high && first+blockPorts > low) != amongOutgoing {
			continue
		}
		if guard, err := listen(first); err == nil {
			guards, next, end = append(guards, guard), first+1, first+blockPorts
			return true
		}
	}
	return false
}

func listen(port int) (net.Listener, error) {
	return net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
}
