package main

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"raftyard"
	"raftyard/internal/loopback"
)

func TestAClusterIsRebuiltFromAStoppedNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	addresses := must(loopback.Addresses(1))

	execute := func(config raftyard.Config, request string) string {
		config.Dir = dir
		config.Listen = addresses[0]
		config.Options = raftyard.Options{"request_timeout": "2m", "proposal_timeout": "1m"}

		n := must(openNode(withDemoOptions(config)))
		defer func() { check(n.close()) }()
		return must(n.execute(context.Background(), request))
	}
	step := func(exitCode int, arguments ...string) {
		t.Helper()
		var output strings.Builder
		if got := runRecovery(arguments, &output, &output); got != exitCode || output.Len() == 0 {
			t.Fatalf("%q has returned %d: %s", arguments, got, &output)
		}
	}
	execute(raftyard.Config{ID: 1, Peers: numbered(addresses)}, "put pear green")

	survivor := filepath.Join(dir, "survivor")
	step(0, "--help")
	step(2, "")
	step(1, "--dir", dir+"-typo", "inspect", "--new-id=2", "--address", addresses[0], "--out", survivor)
	expect(t, fmt.Sprint(must(filepath.Glob(dir+"-typo"))), "[]")

	plan := filepath.Join(dir, "plan")
	step(0, "--dir", dir, "inspect", "--new-id=2", "--address", addresses[0], "--out", survivor)
	step(0, "plan", survivor, "--out", plan)
	step(0, "--dir", dir, "apply", plan, "--yes")
	expect(t, execute(raftyard.Config{ID: 2, Join: addresses}, "get pear"), "green")
}
