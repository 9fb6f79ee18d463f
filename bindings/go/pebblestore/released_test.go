package pebblestore

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"raftyard"
)

// The catalog in the archive has the ports that follow this port.
const releasedBasePort = 12950

// applyReleased has the commands of the application that wrote the archive. Each returns the new length of its key's value.
func applyReleased(command raftyard.Request, tx *Transaction) ([]byte, error) {
	key, argument := command.Key, command.Data[1:]

	switch command.Data[0] {
	case '=':
		check(tx.Put(key, argument))
	case '+':
		check(tx.Put(key, append(must(tx.Get(key)), argument...)))
	case '-':
		check(tx.Delete(key))
	case '/':
		check(tx.DeleteRange(raftyard.PrefixRange(key)))
	case '*':
		for row := range 150 {
			name := fmt.Sprintf("%s%03d", key, row)
			check(tx.Put([]byte(name), []byte(name+strings.Repeat(string(argument), 2000))))
		}
	}
	return fmt.Append(nil, len(must(tx.Get(key)))), nil
}

func releasedPeer(id uint64) raftyard.Peer {
	return raftyard.Peer{ID: id, Address: fmt.Sprint("127.0.0.1:", releasedBasePort+id)}
}

// openReleased returns a node that serves its own reads, and the number of commands that it has applied.
func openReleased(t *testing.T, root string, id, member uint64) (*Node, *atomic.Int64) {
	config := raftyard.Config{ID: id, Dir: filepath.Join(root, fmt.Sprint(id)), Listen: releasedPeer(id).Address}
	config.Options = raftyard.Options{
		"join": releasedPeer(member).Address, "read_mode": "Follower", "merge_bytes": "0",
		"segment_bytes": "256KiB", "request_timeout": "3m",
	}

	applied := new(atomic.Int64)
	node := must(OpenCluster(config, Options{
		Apply: func(command raftyard.Request, tx *Transaction) ([]byte, error) {
			applied.Add(1)
			return applyReleased(command, tx)
		},
		Query:      func(query raftyard.Request, view *View) ([]byte, error) { return view.Get(query.Key) },
		UnitLength: func(key []byte) int { return bytes.IndexByte(key, '/') + 1 },
	}))
	t.Cleanup(func() { check(node.Close()) })
	return node, applied
}

func expectPairsOf(t *testing.T, node *Node, file string) {
	t.Helper()

	var found strings.Builder
	scanner := node.Scan(context.Background(), everything, raftyard.Forward, raftyard.NoLimit)
	for scanner.Next() {
		fmt.Fprintf(&found, "%x %x\n", scanner.Key(), scanner.Value())
	}
	check(scanner.Err())

	if found.String() != string(must(os.ReadFile(file))) {
		t.Fatalf("the pairs differ from those in %s", file)
	}
}

// tests/released/README.md describes the archive.
func TestTheStoresAndTheBackupOfRelease015Open(t *testing.T) {
	ctx, root := context.Background(), t.TempDir()
	check(exec.Command("tar", "-xof", "../../../tests/released/data/pebble-0.1.5.tar.xz", "-C", root).Run())

	nodes := map[*Node]*atomic.Int64{}
	for id := uint64(1); id <= 3; id++ {
		node, applied := openReleased(t, root, id, 1)
		nodes[node] = applied
	}

	for node, applied := range nodes {
		// This request was only in the logs. Its id must be remembered, so that it does not append again.
		must(node.ProposeWithID(ctx, []byte("j/late"), []byte("j/late"), []byte("+x")))
		expectPairsOf(t, node, filepath.Join(root, "pairs"))
		if applied.Load() == 0 {
			t.Fatal("the logs must have unapplied entries")
		}
	}

	restored, _ := openReleased(t, root, 4, 4)
	must(restored.Create(ctx, []raftyard.Peer{releasedPeer(4)}))
	must(restored.Restore(ctx, filepath.Join(root, "backup")))
	expectPairsOf(t, restored, filepath.Join(root, "backup-pairs"))
}
