package raftyard_test

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"testing"

	"raftyard"
)

// A keeper keeps the bytes of all commands, and responds with those bytes.
type keeper struct {
	mutex        sync.Mutex
	kept, copies [][]byte
}

func (k *keeper) keep(data []byte) []byte {
	// Replicas batch differently, so they could diverge if an empty command were nil only in a new buffer.
	if data == nil {
		return []byte("the data is nil")
	}
	k.mutex.Lock()
	defer k.mutex.Unlock()
	k.kept, k.copies = append(k.kept, data), append(k.copies, bytes.Clone(data))
	// Appending must not overwrite the next command.
	_ = append(data, '!')
	return data
}

func (k *keeper) isIntact() bool {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	return bytes.Equal(bytes.Join(k.kept, nil), bytes.Join(k.copies, nil))
}

type keepingEngine struct {
	raftyard.EngineDefaults
	*keeper
}

func (e keepingEngine) Apply(commands []*raftyard.Command) error {
	for _, command := range commands {
		command.Response = e.keep(command.Data)
	}
	return nil
}

type keepingStore struct {
	*textStore
	engine keepingEngine
}

func (s keepingStore) Apply(batches []*raftyard.Batch) error {
	for _, batch := range batches {
		check(s.engine.Apply(batch.Commands))
	}
	return nil
}

type keepingPartitions struct {
	*mapStore
	*keeper
}

type keepingBatch struct {
	raftyard.WriteBatch
	*keeper
}

func (s keepingPartitions) Begin() (raftyard.WriteBatch, error) {
	return keepingBatch{must(s.mapStore.Begin()), s.keeper}, nil
}

func (b keepingBatch) Apply(command raftyard.Request) ([]byte, error) {
	return b.keep(command.Data), unless(bytes.Equal(command.Key, keyOf(command.Data)) && command.Range.End == nil, command)
}

// keyOf gives an empty command an empty key, so that its request has no bytes at all.
func keyOf(command []byte) []byte {
	return bytes.Repeat([]byte("k"), min(len(command), 3))
}

type asyncProposer func(command []byte, done func([]byte, error)) error

func proposerOf(t *testing.T, node *raftyard.Node) asyncProposer {
	group := lead(t, closing(t, node), 1)
	return func(command []byte, done func([]byte, error)) error {
		return group.ProposeAsync(command, func(result raftyard.Result, err error) { done(result.Data, err) })
	}
}

var keepingNodes = map[string]func(*testing.T, raftyard.Config, *keeper) asyncProposer{
	"Engine": func(t *testing.T, config raftyard.Config, k *keeper) asyncProposer {
		open := func(uint64) (raftyard.Engine, error) { return keepingEngine{keeper: k}, nil }
		return proposerOf(t, must(raftyard.OpenEngines(config, open)))
	},
	"Store": func(t *testing.T, config raftyard.Config, k *keeper) asyncProposer {
		return proposerOf(t, must(raftyard.OpenStore(config, keepingStore{&textStore{}, keepingEngine{keeper: k}})))
	},
	"Cluster": func(t *testing.T, config raftyard.Config, k *keeper) asyncProposer {
		config.Options["replicas"] = "1"
		cluster := startCluster(t, config, keepingPartitions{newMapStore(), k})
		must(cluster.Read(ctx, nil, nil))
		return func(command []byte, done func([]byte, error)) error {
			return cluster.ProposeAsync(keyOf(command), command, done)
		}
	},
}

// echoBursts sends commands of several sizes, many of which share a batch, and checks each response.
func echoBursts(t *testing.T, propose asyncProposer) {
	results := make(chan error, 50)
	for burst := range 30 {
		for i := 0; i < cap(results); i++ {
			command := strings.Repeat(fmt.Sprint(burst, i), i%7*10)
			check(propose([]byte(command), func(response []byte, err error) {
				results <- unless(err == nil && string(response) == command, []any{command, string(response), err})
			}))
		}
		for i := 0; i < cap(results); i++ {
			equal(t, <-results, nil)
		}
	}
}

func TestCommandsAreOverwrittenOnlyWithReuseBuffersAndAfterTheirResponsesAreCopied(t *testing.T) {
	t.Parallel()
	for name, start := range keepingNodes {
		for _, reuses := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/", reuses), func(t *testing.T) {
				config, k := configs(t, 1)[0], new(keeper)
				config.ReuseBuffers = reuses
				echoBursts(t, start(t, config, k))
				equal(t, k.isIntact(), !reuses)
			})
		}
	}
}
