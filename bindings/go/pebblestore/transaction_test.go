package pebblestore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"testing"

	"github.com/cockroachdb/pebble/vfs"

	"raftyard"
	"raftyard/internal/loopback"
)

type script = func(tx *Transaction) error

var middle = raftyard.Request{Range: between(100, 200)}

func run(b *batch, command raftyard.Request, function script) error {
	b.store.options.Apply = func(_ raftyard.Request, tx *Transaction) ([]byte, error) { return nil, function(tx) }
	_, err := b.Apply(command)
	return err
}

func put(key, value string) script {
	return func(tx *Transaction) error { return tx.Put([]byte(key), []byte(value)) }
}

func TestAFailedCommandLeavesTheOtherCommandsOfItsBatch(t *testing.T) {
	_, typo := strconv.Atoi("x")
	failures := []script{
		func(*Transaction) error { return typo },
		func(*Transaction) error { return io.ErrUnexpectedEOF },
		func(*Transaction) error { panic("a bug") },
		// The methods of a nil pointer panic.
		func(*Transaction) error { return (*strconv.NumError)(nil) },
		func(*Transaction) error { panic((*strconv.NumError)(nil)) },
		func(tx *Transaction) error {
			return tx.Scan(everything, raftyard.Forward, func(key, _ []byte) bool { return key[99] == 0 })
		},
	}

	for _, fail := range failures {
		s := newStore(t, vfs.NewMem())
		fill(s, 0, 1000, nil)

		write(s, nil, func(b *batch) {
			failAfterWriting := func(tx *Transaction) error {
				check(errors.Join(tx.DeleteRange(everything), put("a", "undone")(tx), put("b", "undone")(tx)))
				return fail(tx)
			}

			expectError(t, run(b, raftyard.Request{}, failAfterWriting), raftyard.ErrStoreBadCommand)
			check(run(b, raftyard.Request{}, put("a", "1")))
			check(run(b, raftyard.Request{}, func(tx *Transaction) error { return tx.DeleteRange(between(1, 1000)) }))
			expectError(t, run(b, raftyard.Request{}, failAfterWriting), raftyard.ErrStoreBadCommand)

			check(run(b, raftyard.Request{}, func(tx *Transaction) error {
				return tx.Put([]byte("c"), append(must(tx.Get([]byte("a"))), must(tx.Get([]byte("b")))...))
			}))
			expect(t, fmt.Sprint(len(b.garbage.ranges)), "1")
		})
		expect(t, contents(s), "000000= a=1 c=1")
	}
}

func TestAFullPartitionFailsEachCommandThatPutsAKeyAndAppliesDeletions(t *testing.T) {
	s := newStore(t, vfs.NewMem())
	full := raftyard.Request{Full: true}

	write(s, nil, func(b *batch) {
		check(errors.Join(run(b, raftyard.Request{}, put("a", "1")), run(b, raftyard.Request{}, put("b", "2"))))

		ignoreFailedPut := func(tx *Transaction) error {
			_ = put("c", "3")(tx)
			return tx.Delete([]byte("a"))
		}
		expectError(t, run(b, full, ignoreFailedPut), raftyard.ErrStorePartitionFull)
		check(run(b, full, func(tx *Transaction) error { return tx.Delete([]byte("b")) }))
	})
	expect(t, contents(s), "a=1")
}

func TestABadCommandFailsOnlyItsRequest(t *testing.T) {
	t.Parallel()
	address := must(loopback.Addresses(1))[0]
	config := raftyard.Config{ID: 1, Dir: t.TempDir(), Listen: address, Peers: []raftyard.Peer{{ID: 1, Address: address}}}
	config.Options = raftyard.Options{"segment_bytes": "4MiB", "request_timeout": "3m"}

	options := onDisk(vfs.NewMem())
	options.Apply = func(command raftyard.Request, tx *Transaction) ([]byte, error) {
		check(tx.Put(command.Key, command.Data))
		_, err := strconv.Atoi(string(command.Data))
		return nil, err
	}
	node := must(OpenCluster(config, options))
	defer func() { check(node.Close()) }()

	ctx, key := context.Background(), []byte("key")
	eventually(t, "commands are checked", func() bool {
		status, err := node.Status(ctx)
		return err == nil && status.Format >= 4
	})
	must(node.ProposeExactlyOnce(ctx, key, []byte("1")))

	_, err := node.ProposeExactlyOnce(ctx, key, []byte("one"))
	expectError(t, err, raftyard.ErrCommandFailed)
	expect(t, fmt.Sprint(raftyard.IsOutcomeUnknown(err), raftyard.IsRetryable(err)), "false false")
	expect(t, string(must(node.Read(ctx, key, nil))), "1")

	must(node.ProposeWithID(ctx, key, key, []byte("2")))
	_, err = node.ProposeWithID(ctx, key, key, []byte("3"))
	expectError(t, err, raftyard.ErrRequestIDReused)
	expect(t, string(must(node.Read(ctx, key, nil))), "2")
}

func TestAFailureOfTheNodeIsNotABadCommand(t *testing.T) {
	s := newStore(t, vfs.NewMem())
	_, missing := os.Open("/missing/file")

	expectStop := func(command raftyard.Request, function script) {
		t.Helper()
		b := newBatch(s)
		defer b.Close()

		if err := run(b, command, function); err == nil || errors.Is(err, raftyard.ErrStoreBadCommand) {
			t.Errorf("the command has returned %v", err)
		}
	}

	expectStop(middle, func(*Transaction) error { return fmt.Errorf("cannot load: %w", missing) })
	expectStop(middle, func(*Transaction) error { panic(missing) })
	expectStop(middle, func(*Transaction) error { return raftyard.ErrStoreNoSpace })
	expectStop(middle, func(*Transaction) error { return raftyard.ErrStoreClosing })
	expectStop(middle, func(tx *Transaction) error { return tx.access(func() error { panic("in Pebble") }) })
	expectStop(raftyard.Request{Unchecked: true}, func(*Transaction) error { return errors.New("a typo") })
}

func TestAnAccessBeyondThePartitionFailsEvenIfItIsIgnored(t *testing.T) {
	s := newStore(t, vfs.NewMem())
	fill(s, 150, 151, nil)

	scan := func(keys raftyard.Range, direction raftyard.Direction, continues bool) script {
		return func(tx *Transaction) error {
			return tx.Scan(keys, direction, func(_, _ []byte) bool { return continues })
		}
	}
	deleteRange := func(keys raftyard.Range) script {
		return func(tx *Transaction) error { return tx.DeleteRange(keys) }
	}
	endless := raftyard.Range{Start: numbered(100)}

	write(s, nil, func(b *batch) {
		for _, access := range []script{
			func(tx *Transaction) error { _, err := tx.Get(numbered(200)); return err },
			func(tx *Transaction) error { return tx.Delete(numbered(99)) },
			put("z", ""),
			deleteRange(between(99, 160)),
			deleteRange(endless),
			scan(between(100, 201), raftyard.Forward, true),
			scan(between(99, 160), raftyard.Forward, false),
			scan(between(99, 160), raftyard.Backward, true),
			scan(endless, raftyard.Backward, false),
		} {
			err := run(b, middle, func(tx *Transaction) error {
				expectError(t, access(tx), ErrOutsidePartition)
				return tx.Delete(numbered(150))
			})
			expectError(t, err, raftyard.ErrStoreBadCommand)
			expectError(t, err, ErrOutsidePartition)
		}

		for _, access := range []script{
			scan(middle.Range, raftyard.Backward, true),
			scan(endless, raftyard.Forward, false),
			scan(between(0, 160), raftyard.Backward, false),
			deleteRange(between(300, 300)),
			deleteRange(between(151, 200)),
		} {
			check(run(b, middle, access))
		}
	})
	expect(t, contents(s), "000150=")

	s.options.Query = func(_ raftyard.Request, view *View) ([]byte, error) {
		_ = view.Scan(endless, raftyard.Forward, visitAll)
		return []byte("incomplete"), nil
	}
	_, err := s.Read(middle)
	expectError(t, err, raftyard.ErrStoreBadQuery)
}

func TestTheHashDependsOnlyOnTheWritesOfItsCommand(t *testing.T) {
	write(newStore(t, vfs.NewMem()), nil, func(b *batch) {
		hashOf := func(deleted raftyard.Range, steps ...script) uint64 {
			check(run(b, raftyard.Request{}, func(tx *Transaction) error {
				check(tx.DeleteRange(deleted))
				for _, step := range steps {
					check(step(tx))
				}
				return nil
			}))
			return b.WritesHash()
		}
		deleteB := func(tx *Transaction) error { return tx.Delete([]byte("b")) }

		hash := hashOf(everything, put("a", "1"), put("b", ""))
		expect(t, fmt.Sprint(hashOf(everything, put("b", ""), put("a", "1"))), fmt.Sprint(hash))
		expect(t, fmt.Sprint(hashOf(everything, put("a", "2"), put("a", "1"), put("b", ""))), fmt.Sprint(hash))

		for i, other := range []uint64{
			hashOf(everything, put("a", "2"), put("b", "")),
			hashOf(everything, put("a", "1"), put("a", "2"), put("b", "")),
			hashOf(everything, put("a", ""), put("b", "1")),
			hashOf(everything, put("a", "1"), deleteB),
			hashOf(between(0, 1), put("a", "1"), put("b", "")),
		} {
			if other == hash {
				t.Errorf("command %d has the same hash", i)
			}
		}
	})
}
