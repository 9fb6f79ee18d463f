package raftyard

// #include "bridge.h"
import "C"

import (
	"context"
	"errors"
	"io"
)

// A BackupReport describes a complete backup.
type BackupReport struct {
	// Bytes is the size of the data.
	Bytes      uint64
	Partitions int
	// CheckedPartitions is the number of partitions whose data a second replica has confirmed.
	CheckedPartitions int
	// Checked reports that all partitions were checked.
	Checked bool
	// Identity is that of the cluster that was copied, or 0 if it had none.
	Identity uint64
	// ApplicationVersion is the lowest "application_version" with which a cluster can restore the backup.
	ApplicationVersion uint64
	// FromOneMoment reports that the backup has the data that the whole cluster had at one moment.
	FromOneMoment bool
	// Consistency is the same as a text, with the reason if the backup is not from one moment.
	Consistency string
}

// A CheapSnapshotter is a [PartitionStore] that can take part in a backup from one moment.
type CheapSnapshotter interface {
	// HasCheapSnapshots reports that Snapshot takes only microseconds and copies no data. A backup then keeps a snapshot
	// of every partition open until it has copied that partition.
	HasCheapSnapshots() bool
}

var asBackupReport = resultsAs(func(r *C.raftyard_result) BackupReport { return goBackupReport(r.backup) })

// Backup writes the whole cluster to a new file on this host while the cluster keeps serving. It returns the size of
// the data.
func (c *Cluster) Backup(ctx context.Context, path string) (uint64, error) {
	report, err := c.BackupWithReport(ctx, path)
	return report.Bytes, err
}

// BackupWithReport is like Backup, but also reports whether a second replica has confirmed the data.
func (c *Cluster) BackupWithReport(ctx context.Context, path string) (BackupReport, error) {
	return asBackupReport.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_backup(n, cString(path), r)
	}, path)
}

// Restore loads a backup into a new cluster, which serves no requests meanwhile, and returns the size of the data.
// Repeat the call if it is interrupted.
func (c *Cluster) Restore(ctx context.Context, path string) (uint64, error) {
	return asNumber.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_restore(n, cString(path), r)
	}, path)
}

// BackupTo is like BackupWithReport, but writes to any writer, such as an upload. It neither flushes nor closes the
// writer. After an error, the data that was written is recognised as incomplete.
//
// Even after ctx has ended, the call waits for a Write that is in progress. Its error wraps the writer's error.
func (c *Cluster) BackupTo(ctx context.Context, writer io.Writer) (BackupReport, error) {
	if writer == nil {
		return BackupReport{}, invalid("the writer is nil; pass an io.Writer")
	}
	return c.stream(ctx, &streamCallee{writer: writer})
}

// RestoreFrom is like Restore, but reads from any source. The backup is read once to check it, and then again to load
// it. Many reads are small, so cache remote data in blocks.
//
// Even after ctx has ended, the call waits for a ReadAt that is in progress. Its error wraps the reader's error.
func (c *Cluster) RestoreFrom(ctx context.Context, reader io.ReaderAt) (BackupReport, error) {
	if reader == nil {
		return BackupReport{}, invalid("the reader is nil; pass an io.ReaderAt")
	}
	return c.stream(ctx, &streamCallee{reader: reader})
}

// CheckBackup reads a whole backup of a cluster, and verifies its checksums. It needs no node.
func CheckBackup(path string) (BackupReport, error) {
	var result *C.raftyard_result
	if err := check(func() C.raftyard_code { return C.raftyard_check_backup(cString(path), &result) }, path); err != nil {
		return BackupReport{}, err
	}

	defer C.raftyard_result_free(result)
	return goBackupReport(result.backup), nil
}

func (c *Cluster) stream(ctx context.Context, s *streamCallee) (BackupReport, error) {
	report, err := asBackupReport.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		s.released = make(chan struct{})
		C.bridge_stream(n, s.reader != nil, register(s, callSettings{surviveGoexit: true}), r)
	})
	if s.released != nil {
		<-s.released
	}

	if failure, ok := errors.AsType[*Error](err); ok && failure.cause == nil {
		failure.cause = s.err
	}
	return report, err
}

// A streamCallee has either the writer of a backup or the reader of a restore.
type streamCallee struct {
	writer io.Writer
	reader io.ReaderAt
	// err is the first failure. The stream is not used after it.
	err error
	// released is nil until the library has received the stream, and is closed after the last callback.
	released chan struct{}
}

func (s *streamCallee) handle(c call) error {
	switch {
	case c.args.op == C.OP_FREE:
		close(s.released)
		return nil
	case s.err != nil:
	case c.args.op == C.OP_WRITE:
		s.err = c.writeChunk(s.writer)
	case c.args.op == C.OP_READ:
		s.err = c.returnBytes(s.read(int64(*(*u64)(c.args.in)), int(c.args.count)))
	}
	return s.err
}

func (s *streamCallee) read(offset int64, size int) ([]byte, error) {
	chunk := make([]byte, size)

	count, err := s.reader.ReadAt(chunk, offset)
	if err != nil && err != io.EOF {
		return nil, err
	}
	if err == nil && count == 0 {
		return nil, io.ErrNoProgress
	}
	return chunk[:count], nil
}

func goBackupReport(b *C.raftyard_backup_info) BackupReport {
	return BackupReport{
		Bytes:              uint64(b.bytes),
		Partitions:         int(b.partitions),
		CheckedPartitions:  int(b.checked_partitions),
		Checked:            bool(b.is_checked),
		Identity:           uint64(b.identity),
		ApplicationVersion: uint64(b.application_version),
		FromOneMoment:      bool(b.is_from_one_moment),
		Consistency:        C.GoString(b.consistency),
	}
}
