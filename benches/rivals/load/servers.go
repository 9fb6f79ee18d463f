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

// NodeDir is the directory of a node, counted from 0. The check of syncs knows a node's files by this name.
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
		// Held until all are chosen, or the kernel could give one port twice.
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses, nil
}

// StartServer starts a program whose CPU time counts as the rival's, and which ends with this process.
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

// Await repeats an attempt until it succeeds, or a cluster has had enough time to start.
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
		// Both errors would only say that the server has ended.
		_ = server.Process.Kill()
		_ = server.Wait()
	}
}

// coresUsed sleeps through a window and returns the CPU seconds a second of this process and its servers.
func coresUsed(from, until time.Time) (float64, error) {
	time.Sleep(time.Until(from))
	// Under load a sleep ends late, so the divisor is the time that really passed.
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
		// The id that clock_getcpuclockid(3) gives; /proc counts only in steps of 10 ms.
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
