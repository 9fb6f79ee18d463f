package load

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const startTimeout = 60 * time.Second

// servers are this process's children. Only the main goroutine uses the list.
var servers []*exec.Cmd

// NodeDir returns the directory of a node, starting at 0. The fsync check identifies a node's files by this name.
func (options Options) NodeDir(node int) string {
	return filepath.Join(options.DataDir, fmt.Sprint("node", node))
}

// FreeAddresses returns different addresses on loopback that were free a moment ago.
func FreeAddresses(count int) ([]string, error) {
	var addresses []string
	for range count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		// Keep each listener open until all ports are chosen. Otherwise the kernel could assign a port twice.
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses, nil
}

// StartServer starts a program whose CPU time counts as the rival's. It is killed when this process exits.
func StartServer(program string, arguments ...string) error {
	server := exec.Command(program, arguments...)
	server.Stdout, server.Stderr = os.Stderr, os.Stderr
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := server.Start(); err != nil {
		return err
	}
	servers = append(servers, server)
	return nil
}

// Await repeats an attempt until it succeeds or startTimeout expires.
func Await(what string, attempt func() error) error {
	deadline := time.Now().Add(startTimeout)
	for {
		err := attempt()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("waited %v for %s: %w", startTimeout, what, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func stopServers() {
	for _, server := range servers {
		// Either error would only mean that the server has exited.
		_ = server.Process.Kill()
		_ = server.Wait()
	}
}

// coresUsed sleeps through a window and returns the CPU seconds per second used by this process and its servers.
func coresUsed(from, until time.Time) (float64, error) {
	time.Sleep(time.Until(from))
	// Under load the sleep can overrun, so divide by the measured elapsed time.
	began := time.Now()
	before, err := cpuTime()
	if err != nil {
		return 0, err
	}
	time.Sleep(time.Until(until))
	after, err := cpuTime()
	return (after - before).Seconds() / time.Since(began).Seconds(), err
}

func cpuTime() (time.Duration, error) {
	clocks := []int32{unix.CLOCK_PROCESS_CPUTIME_ID}
	for _, server := range servers {
		// This is the id that clock_getcpuclockid(3) returns. /proc has a resolution of only 10 ms.
		clocks = append(clocks, int32(^server.Process.Pid<<3|2))
	}
	var sum time.Duration
	for _, clock := range clocks {
		var used unix.Timespec
		if err := unix.ClockGettime(clock, &used); err != nil {
			return 0, fmt.Errorf("reading a CPU clock: %w", err)
		}
		sum += time.Duration(used.Nano())
	}
	return sum, nil
}
