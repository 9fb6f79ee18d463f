package raftyard_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"raftyard"
)

type writerFunc func([]byte) (int, error)

func (write writerFunc) Write(chunk []byte) (int, error) { return write(chunk) }

type stalledReader struct{}

func (stalledReader) ReadAt([]byte, int64) (int, error) { return 0, nil }

func TestABackupIsStreamedCheckedAndRestored(t *testing.T) {
	t.Parallel()
	config := configs(t, 1)[0]
	config.InitialSplits = [][]byte{[]byte("m")}
	original := startAlone(t, config)
	restored := startAlone(t, configs(t, 1)[0])
	must(original.Propose(ctx, []byte("x"), []byte("a")))

	var backup bytes.Buffer
	report := must(original.BackupTo(ctx, &backup))
	equal(t, report.Partitions, 2)
	equal(t, report.Identity, must(original.Status(ctx)).Identity)

	path := filepath.Join(t.TempDir(), "backup")
	check(os.WriteFile(path, backup.Bytes(), 0o600))
	equal(t, must(raftyard.CheckBackup(path)), report)

	check(os.Truncate(path, int64(backup.Len()-1)))
	truncated := must(os.Open(path))
	failsWith(t, errorOf(raftyard.CheckBackup(path)), raftyard.ErrStorage, "incomplete")
	failsWith(t, errorOf(restored.RestoreFrom(ctx, truncated)), raftyard.ErrStorage, "incomplete")
	check(truncated.Close())
	failsWith(t, errorOf(restored.RestoreFrom(ctx, truncated)), os.ErrClosed, "closed")
	failsWith(t, errorOf(restored.RestoreFrom(ctx, stalledReader{})), io.ErrNoProgress, "")

	equal(t, must(restored.RestoreFrom(ctx, bytes.NewReader(backup.Bytes()))), report)
	equal(t, string(must(restored.Read(ctx, []byte("x"), nil))), "a")
}

func TestAFailedBackupReturnsItsCauseAfterTheLastWrite(t *testing.T) {
	t.Parallel()
	cluster := startAlone(t, configs(t, 1)[0])
	backUp := func(ctx context.Context, write writerFunc) error { return errorOf(cluster.BackupTo(ctx, write)) }

	quota := errors.New("the quota is exceeded")
	failsWith(t, backUp(ctx, func([]byte) (int, error) { return 0, quota }), quota, "quota")
	failsWith(t, backUp(ctx, func([]byte) (int, error) { return 0, nil }), raftyard.ErrStorage, "short write")
	failsWith(t, backUp(ctx, func([]byte) (int, error) { panic("no bucket") }), raftyard.ErrStorage, "no bucket")

	cancellable, cancel := context.WithCancel(ctx)
	hasWritten := false
	err := backUp(cancellable, func([]byte) (int, error) {
		cancel()
		// The pause only gives a faulty wrapper the time to return too early.
		time.Sleep(100 * time.Millisecond)
		hasWritten = true
		return 0, cancellable.Err()
	})
	failsWith(t, err, context.Canceled, "")
	equal(t, hasWritten, true)

	failsWith(t, backUp(cancellable, nil), context.Canceled, "")
	check(cluster.Close())
	failsWith(t, backUp(ctx, nil), raftyard.ErrStopped, "")
}
