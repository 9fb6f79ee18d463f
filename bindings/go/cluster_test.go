package raftyard_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"

	"raftyard"
)

// mapStore appends each command to the value of its key. A batch is a copy of all data, which replaces it on commit.
type mapStore struct {
	raftyard.PartitionStoreDefaults
	calls       journal
	current     atomic.Pointer[mapBatch]
	openBatches atomic.Int64
}

type mapBatch struct {
	store         *mapStore
	data, records map[string]string
}

func newMapStore() *mapStore {
	store := new(mapStore)
	store.current.Store(&mapBatch{store, map[string]string{}, map[string]string{}})
	return store
}

func startCluster(t *testing.T, config raftyard.Config, store raftyard.PartitionStore) *raftyard.Cluster {
	maps.Copy(config.Options, raftyard.Options{
		"merge_bytes": "0", "poll_interval": "50ms", "policy_interval": "200ms", "application_version": "4", "request_timeout": "2m",
	})
	return closing(t, must(raftyard.OpenCluster(config, store)))
}

// createAlone creates a cluster of the first peer. Nodes can be added, because that node only has Join.
func createAlone(t *testing.T, config raftyard.Config, store raftyard.PartitionStore) *raftyard.Cluster {
	first := config.Peers[:1]
	config.Peers, config.Join = nil, []string{first[0].Address}

	cluster := startCluster(t, config, store)
	must(cluster.Create(ctx, first))
	return cluster
}

// startAlone starts a cluster of one node, and waits until it has its identity and its final versions.
func startAlone(t *testing.T, config raftyard.Config) *raftyard.Cluster {
	cluster := createAlone(t, config, newMapStore())
	awaitCluster(t, cluster, func(s raftyard.ClusterStatus) bool { return s.Format >= 3 && s.ApplicationVersion == 4 })
	return cluster
}

func (s *mapStore) within(keys raftyard.Range) map[string]string {
	data := maps.Clone(s.current.Load().data)
	maps.DeleteFunc(data, func(key, _ string) bool { return !keys.Contains([]byte(key)) })
	return data
}

func (s *mapStore) Records() (records []raftyard.Record, _ error) {
	for key, value := range s.current.Load().records {
		records = append(records, raftyard.Record{Key: []byte(key), Value: []byte(value)})
	}
	return records, nil
}

func (s *mapStore) Begin() (raftyard.WriteBatch, error) {
	s.openBatches.Add(1)
	return &mapBatch{s, s.within(raftyard.Range{}), maps.Clone(s.current.Load().records)}, nil
}

func (s *mapStore) Read(query raftyard.Request) ([]byte, error) {
	if len(query.Data) > 0 {
		panic(string(query.Data))
	}
	return []byte(s.within(query.Range)[string(query.Key)]), nil
}

func (s *mapStore) Snapshot(keys raftyard.Range) (raftyard.Source, error) {
	// JSON would replace the invalid UTF-8 in a string.
	data := map[string][]byte{}
	for key, value := range s.within(keys) {
		data[key] = []byte(value)
	}
	return raftyard.Source{Reader: bytes.NewReader(must(json.Marshal(data)))}, nil
}

func (s *mapStore) Restore(raftyard.Range) (raftyard.Sink, error) {
	return raftyard.Spool("", func(snapshot io.Reader, install *raftyard.Install) error {
		b := must(s.Begin()).(*mapBatch)
		var data map[string][]byte
		err := errors.Join(b.Clear(install.Replaced), json.NewDecoder(snapshot).Decode(&data))
		for key, value := range data {
			b.data[key] = string(value)
		}
		return errors.Join(err, b.Commit(install.Records), b.Close())
	})
}

func (s *mapStore) Measure(keys raftyard.Range) (uint64, []byte, error) {
	return 1000 * uint64(len(s.within(keys))), nil, nil
}

func (s *mapStore) OnEvent(event raftyard.PartitionEvent) {
	if event.Kind == raftyard.PartitionSplit {
		s.calls.note("split at", string(event.Right.Range.Start))
	}
}

func (s *mapStore) Sync() error                                           { return nil }
func (s *mapStore) HasData(keys raftyard.Range) (bool, error)             { return len(s.within(keys)) > 0, nil }
func (s *mapStore) Checksum(keys raftyard.Range) (raftyard.Source, error) { return s.Snapshot(keys) }
func (s *mapStore) Space() (uint64, uint64, error)                        { return 4 << 40, 3 << 40, nil }

func (b *mapBatch) Apply(command raftyard.Request) ([]byte, error) {
	b.data[string(command.Key)] += string(command.Data)
	return []byte(b.data[string(command.Key)]), nil
}

func (b *mapBatch) Clear(keys raftyard.Range) error {
	maps.DeleteFunc(b.data, func(key, _ string) bool { return keys.Contains([]byte(key)) })
	return nil
}

func (b *mapBatch) Commit(records []raftyard.Record) error {
	for _, record := range records {
		b.records[string(record.Key)] = string(record.Value)
		if record.Deleted {
			delete(b.records, string(record.Key))
		}
	}
	b.store.current.Store(b)
	return nil
}

func (b *mapBatch) Close() error {
	b.store.openBatches.Add(-1)
	return nil
}

func awaitCluster(t *testing.T, cluster *raftyard.Cluster, holds func(raftyard.ClusterStatus) bool) {
	t.Helper()
	eventually(t, func() error {
		status, err := cluster.Status(ctx)
		return errors.Join(err, unless(len(status.Partitions) > 0 && holds(status), status))
	})
}

func TestAClusterKeepsItsDataAcrossSplitsMergesAndRestarts(t *testing.T) {
	t.Parallel()
	config, store, key := configs(t, 1)[0], newMapStore(), []byte("x")
	config.Options["replicas"] = "1"
	cluster := startCluster(t, config, store)
	equal(t, string(must(cluster.Propose(ctx, key, []byte("a")))), "a")
	equal(t, string(must(cluster.ProposeExactlyOnce(ctx, key, []byte("b")))), "ab")
	for range 2 {
		equal(t, string(must(cluster.ProposeWithID(ctx, []byte("id"), key, []byte("c")))), "abc")
	}
	failsWith(t, errorOf(cluster.Read(ctx, key, []byte("bad query"))), raftyard.ErrMachineFailed, "panic: bad query")
	eventually(t, func() error {
		left, right, err := cluster.Split(ctx, []byte("m"))
		equal(t, err != nil || string(left.Range.End) == "m" && right.Range.End == nil, true)
		return except(raftyard.ErrExists, err)
	})
	store.calls.await(t, "split at m")
	awaitCluster(t, cluster, func(s raftyard.ClusterStatus) bool { return len(s.Partitions) == 2 && s.Partitions[1].Bytes == 1000 })
	equal(t, must(cluster.Route(ctx, key)).Range, raftyard.Range{Start: []byte("m")})
	eventually(t, func() error {
		_, err := cluster.Merge(ctx, nil)
		local := must(cluster.LocalPartitions(ctx))
		return unless(len(local) == 1 && local[0].Range.End == nil, err)
	})
	eventually(t, func() error { return unless(must(cluster.ApplicationVersion(ctx)) == 4, "no version") })
	equal(t, strings.Contains(must(cluster.Command(ctx, "help")), "may-stop"), true)
	failsWith(t, cluster.SetOption(ctx, "split_bytes", "many"), raftyard.ErrInvalidOption, "a size")
	check(cluster.Close())
	equal(t, store.openBatches.Load(), 0)
	failsWith(t, errorOf(cluster.Propose(ctx, key, nil)), raftyard.ErrStopped, "closed")
	equal(t, string(must(startCluster(t, config, store).Read(ctx, key, nil))), "abc")
}

// stackStore responds to a query with the stack on which it runs.
type stackStore struct{ *mapStore }

func (stackStore) Read(raftyard.Request) ([]byte, error) { return debug.Stack(), nil }

func TestOnlyAShortQueryRunsOnAGoroutineOfTheProgram(t *testing.T) {
	t.Parallel()
	config := configs(t, 1)[0]
	config.IsShortQuery = func(key, query []byte) bool { return string(key) == "key" && string(query) == "short" }
	cluster := createAlone(t, config, stackStore{newMapStore()})

	// The stack of a library's thread starts at the callback, whereas a goroutine has first called into C.
	hasCalledC := func(query string) bool {
		return bytes.Contains(must(cluster.Read(ctx, []byte("key"), []byte(query))), []byte("_Cfunc_"))
	}
	eventually(t, func() error { return unless(hasCalledC("short"), "a thread of the library") })
	equal(t, hasCalledC("long"), false)
}

func TestProbesNeedNoToken(t *testing.T) {
	t.Parallel()
	config := configs(t, 1)[0]
	first := config.Peers
	config.Peers, config.Join = nil, []string{first[0].Address}
	cluster := startCluster(t, config, newMapStore())

	probe := func(path string) int {
		response := httptest.NewRecorder()
		cluster.ServeHTTP(response, httptest.NewRequest("GET", path, nil))
		return response.Code
	}
	equal(t, probe("/livez"), http.StatusOK)
	equal(t, probe("/readyz"), http.StatusServiceUnavailable)

	must(cluster.Create(ctx, first))
	eventually(t, func() error { return unless(probe("/readyz") == http.StatusOK, "not ready") })
}

func TestANodeGetsItsIDFromTheClusterAndKeepsIt(t *testing.T) {
	t.Parallel()
	config, store := configs(t, 1)[0], newMapStore()
	config.ID, config.Peers, config.Join = 0, nil, []string{config.Listen}
	cluster := startCluster(t, config, store)

	created := make(chan error, 1)
	go func() { created <- errorOf(cluster.Create(ctx, []raftyard.Peer{{ID: 7, Address: config.Listen}})) }()
	equal(t, must(cluster.WaitForID()), 7)
	check(<-created)

	check(cluster.Close())
	equal(t, must(startCluster(t, config, store).WaitForID()), 7)
}

func TestPartitionsMoveToAnAddedNode(t *testing.T) {
	t.Parallel()
	all, stores, key := configs(t, 2), []*mapStore{newMapStore(), newMapStore()}, []byte("x")
	added := raftyard.Peer{ID: 2, Address: all[1].Listen, Zone: "east"}
	all[0].Peers, all[0].InitialSplits, all[0].Options["replicas"] = all[0].Peers[:1], [][]byte{[]byte("m")}, "1"
	all[1].Peers, all[1].Join = nil, []string{all[0].Listen}
	first, second := createAlone(t, all[0], stores[0]), startCluster(t, all[1], stores[1])
	must(first.Propose(ctx, key, []byte("a")))
	eventually(t, func() error { return except(raftyard.ErrExists, first.AddNode(ctx, added)) })
	eventually(t, func() error { return first.SetNodeState(ctx, 1, raftyard.NodeDrained) })
	awaitCluster(t, second, func(s raftyard.ClusterStatus) bool { return len(s.Nodes) == 2 && s.Nodes[1].Peer == added })
	eventually(t, func() error { return unless(len(stores[0].within(raftyard.Range{})) == 0, "node 1 still has data") })
	equal(t, string(must(first.Read(ctx, key, nil))), "a")
	awaitEqualChecksums(t, func() (raftyard.Comparison, error) { return first.Verify(ctx, key) })
}

func TestABackupIsRestoredIntoACreatedCluster(t *testing.T) {
	t.Parallel()
	key, path := []byte("x"), filepath.Join(t.TempDir(), "backup")
	create := func() *raftyard.Cluster {
		config := configs(t, 1)[0]
		peers := config.Peers
		config.Peers, config.Join, config.Options["replicas"] = nil, []string{config.Listen}, "1"
		cluster := startCluster(t, config, newMapStore())
		eventually(t, func() error { return except(raftyard.ErrExists, errorOf(cluster.Create(ctx, peers))) })
		return cluster
	}
	original, restored := create(), create()
	must(original.Propose(ctx, key, []byte("a")))
	size := retry(t, func() (uint64, error) { return original.Backup(ctx, path) })
	equal(t, retry(t, func() (uint64, error) { return restored.Restore(ctx, path) }), size)
	equal(t, string(must(restored.Read(ctx, key, nil))), "a")
}

func TestABackupIsListedAndCancelled(t *testing.T) {
	t.Parallel()
	// The other nodes never start, so the backup keeps waiting.
	cluster := startCluster(t, configs(t, 3)[0], newMapStore())
	path := filepath.Join(t.TempDir(), "backup")
	result := make(chan error, 1)
	go func() { result <- errorOf(cluster.ResumeBackup(ctx, path)) }()

	eventually(t, func() error { return unless(len(must(cluster.Jobs(ctx))) == 1, "no job is listed") })
	job := must(cluster.Jobs(ctx))[0]
	equal(t, job.Restore, false)
	equal(t, must(cluster.CancelBackup(ctx, job.ID)), true)

	failsWith(t, <-result, raftyard.ErrInterrupted, "cancelled")
	equal(t, len(must(filepath.Glob(path+"*"))), 0)
}

func TestClosingAClusterCompletesItsAsyncProposals(t *testing.T) {
	t.Parallel()
	// The other nodes never start, so the proposals keep waiting.
	cluster, results := startCluster(t, configs(t, 3)[0], newMapStore()), make(chan error, 2)
	done := func(_ []byte, err error) { results <- err }
	check(cluster.ProposeAsync([]byte("x"), nil, nil))
	check(cluster.ProposeAsync([]byte("x"), nil, done))
	check(cluster.Close())
	failsWith(t, cluster.ProposeAsync([]byte("x"), nil, done), raftyard.ErrStopped, "closed")
	equal(t, len(results), 1)
	failsWith(t, <-results, raftyard.ErrStopped, "")
	// Calling the nil function would only log a panic with its stack.
	equal(t, strings.Contains(logged.String(), "dataCompletion.receive"), false)
}
