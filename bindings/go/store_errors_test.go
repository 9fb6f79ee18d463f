package raftyard_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"raftyard"
)

type failsAtClose struct{ io.Reader }

func (failsAtClose) Close() error { return errors.New("a block was skipped") }

func TestAnErrorFromClosingItsReaderFailsASnapshot(t *testing.T) {
	t.Parallel()
	wrap := func(reader io.Reader) io.Reader { return failsAtClose{reader} }
	node, _ := startEngines(t, configs(t, 1)[0], behaviour{wrapSnapshot: wrap})
	group := lead(t, node, 1)
	must(group.Propose(ctx, []byte("a")))

	_, err := group.Export(ctx, filepath.Join(t.TempDir(), "export"))
	failsWith(t, err, raftyard.ErrReplicaStopped, "")
	awaitFailure(t, group, "a block was skipped")
}

// damagedStore fails the queries that name an error, and its snapshots while isDamaged is set.
type damagedStore struct {
	*mapStore
	isDamaged atomic.Bool
}

func (s *damagedStore) Read(query raftyard.Request) ([]byte, error) {
	switch string(query.Data) {
	case "bad":
		return nil, fmt.Errorf("%w: no such column", raftyard.ErrStoreBadQuery)
	case "plain":
		return nil, &raftyard.Error{Code: raftyard.ErrCorrupt, Message: "from another cluster"}
	}
	return s.mapStore.Read(query)
}

func (s *damagedStore) Snapshot(keys raftyard.Range) (raftyard.Source, error) {
	source, err := s.mapStore.Snapshot(keys)
	if s.isDamaged.Load() {
		failure := iotest.ErrReader(fmt.Errorf("%w: block 7: %w", raftyard.ErrStoreCorrupt, io.EOF))
		source.Reader = io.MultiReader(source.Reader, failure)
	}
	return source, err
}

func TestACorruptSnapshotQuarantinesTheOnlyReplicaUntilItIsTrusted(t *testing.T) {
	t.Parallel()
	config := configs(t, 1)[0]
	config.Options["replicas"] = "1"
	store := &damagedStore{mapStore: newMapStore()}
	cluster := startCluster(t, config, store)
	key := []byte("x")
	must(cluster.Propose(ctx, key, []byte("a")))

	failsWith(t, errorOf(cluster.Read(ctx, key, []byte("bad"))), raftyard.ErrInvalidArgument, "no such column")
	failsWith(t, errorOf(cluster.Read(ctx, key, []byte("plain"))), raftyard.ErrMachineFailed, "another cluster")
	equal(t, len(must(cluster.Status(ctx)).Partitions[0].Quarantined), 0)

	store.isDamaged.Store(true)
	limited, cancel := context.WithCancel(ctx)
	backup := make(chan error, 1)
	go func() { backup <- errorOf(cluster.Backup(limited, filepath.Join(t.TempDir(), "backup"))) }()
	awaitCluster(t, cluster, func(s raftyard.ClusterStatus) bool { return s.Partitions[0].NoSoundCopy })
	cancel()
	equal(t, <-backup != nil, true)

	replica := must(cluster.Status(ctx)).Partitions[0].Quarantined[0]
	equal(t, replica.Node, 1)
	equal(t, replica.Reason, raftyard.QuarantineCorrupt)
	equal(t, strings.Contains(replica.Error, "block 7"), true)
	eventually(t, func() error {
		_, err := cluster.Read(unwatchedFor(300*time.Millisecond), key, nil)
		equal(t, err != nil, true)
		return except(raftyard.ErrCorrupt, err)
	})

	store.isDamaged.Store(false)
	eventually(t, func() error { return cluster.TrustReplica(ctx, key, 1) })
	equal(t, string(retry(t, func() ([]byte, error) { return cluster.Read(ctx, key, nil) })), "a")

	report := must(cluster.BackupWithReport(ctx, filepath.Join(t.TempDir(), "backup")))
	equal(t, report.Partitions, 1)
	equal(t, report.CheckedPartitions, 0)
	equal(t, report.Checked, false)
	equal(t, report.FromOneMoment, false)
}

// coldStore reports damage in the key "x", which no call reads.
type coldStore struct {
	*mapStore
	isDamaged atomic.Bool
}

func (s *coldStore) KnownDamage(keys raftyard.Range) error {
	if s.isDamaged.Load() && keys.Contains([]byte("x")) {
		return errors.New("a compaction cannot read block 7")
	}
	return nil
}

func TestKnownDamageQuarantinesItsReplica(t *testing.T) {
	t.Parallel()
	config := configs(t, 1)[0]
	config.Options["replicas"] = "1"
	store := &coldStore{mapStore: newMapStore()}
	cluster := startCluster(t, config, store)
	must(cluster.Propose(ctx, []byte("x"), []byte("a")))

	store.isDamaged.Store(true)
	awaitCluster(t, cluster, func(s raftyard.ClusterStatus) bool { return s.Partitions[0].NoSoundCopy })

	replica := must(cluster.Status(ctx)).Partitions[0].Quarantined[0]
	equal(t, replica.Reason, raftyard.QuarantineCorrupt)
	equal(t, strings.Contains(replica.Error, "block 7"), true)
}
