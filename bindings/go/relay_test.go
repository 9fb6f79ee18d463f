package raftyard_test

import (
	"os"
	"testing"
	"time"

	"raftyard"
)

var readDuringInit string

// The second start opens the group's engine, and replays the command of the first start.
func init() {
	hang := time.AfterFunc(patience, func() { panic("a node hangs during the initialisation of its package") })
	defer hang.Stop()

	dir := must(os.MkdirTemp("", "init"))
	defer os.RemoveAll(dir)

	options := raftyard.Options{"segment_bytes": "1MiB", "proposal_timeout": "1m", "engine_stall_timeout": "5m"}
	open := func(uint64) (raftyard.Engine, error) { return &textEngine{calls: new(journal)}, nil }

	for _, command := range []string{"a", "b"} {
		node := must(raftyard.OpenEngines(raftyard.Config{ID: 1, Dir: dir, Options: options}, open))
		group := node.Group(1)
		if command == "a" {
			check(group.Create(ctx, alone))
		}

		for errorOf(group.Read(ctx, raftyard.ReadIndex, nil)) != nil {
			time.Sleep(time.Millisecond)
		}
		must(group.Propose(ctx, []byte(command)))
		readDuringInit = string(must(group.Read(ctx, raftyard.ReadIndex, nil)).Data)

		check(node.CloseGracefully(time.Hour))
	}
}

func TestANodeWorksDuringPackageInitialisation(t *testing.T) {
	equal(t, readDuringInit, "ab")
}
