package raftyard

// #include "bridge.h"
import "C"

import "context"

// A Job is the progress of a backup or a restore, including the work of the calls that it has resumed.
type Job struct {
	// ID identifies the job on its node. A later job has a higher ID.
	ID uint64
	// Restore reports that the job is a restore, and not a backup.
	Restore        bool
	PartitionsDone int
	// Partitions and Bytes are estimates for a backup. Both are 0 while a job checks its file.
	Partitions int
	BytesDone  uint64
	Bytes      uint64
}

var asJobs = resultsAs(func(r *C.raftyard_result) []Job { return goList(r.jobs, r.count, goJob) })

// Jobs returns the backups and restores that run on this node, from the oldest to the newest.
func (c *Cluster) Jobs(ctx context.Context) ([]Job, error) {
	return asJobs.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_jobs(n, r)
	})
}

// ResumeBackup continues an interrupted backup from its partial file, or starts a backup if there is no such file. The
// backup contains the writes that were acknowledged before its first call. After an error, the partial file stays.
func (c *Cluster) ResumeBackup(ctx context.Context, path string) (BackupReport, error) {
	return asBackupReport.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_resume_backup(n, cString(path), r)
	}, path)
}

// CancelBackup cancels a backup, and reports whether it runs on this node. The backup's call then deletes its partial
// file, and fails with ErrInterrupted.
func (c *Cluster) CancelBackup(ctx context.Context, job uint64) (bool, error) {
	found, err := asNumber.await(ctx, &c.host, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_cancel_backup(n, u64(job), r)
	})
	return found != 0, err
}

// CancelRestore cancels a restore that runs on any node or was interrupted, and deletes all data of the cluster. It
// deletes nothing if no restore has started, and fails if the restore has completed.
func (c *Cluster) CancelRestore(ctx context.Context) error {
	return c.await(ctx, func(n *C.raftyard_node, r C.raftyard_reply) {
		C.raftyard_cluster_cancel_restore(n, r)
	})
}

func goJob(job *C.raftyard_job_info) Job {
	return Job{
		ID:             uint64(job.id),
		Restore:        bool(job.is_restore),
		PartitionsDone: int(job.partitions_done),
		Partitions:     int(job.partitions),
		BytesDone:      uint64(job.bytes_done),
		Bytes:          uint64(job.bytes),
	}
}
