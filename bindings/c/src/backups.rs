//! Backs up and restores a cluster, with a file or with the application's stream.

use crate::cluster::deliver;
use crate::codes::Code;
use crate::error::guard;
use crate::node::Node;
use crate::outcome::{Fields, Outcome, give_result};
use crate::reply::Reply;
use crate::storage::release;
use crate::storage::stream::{ForeignStream, StreamCallbacks};
use crate::values::Text;
use raftyard_cluster::{Backup, BackupError, Cluster, ClusterId, Operation};
use std::ffi::c_void;
use std::mem::MaybeUninit;
use std::time::Duration;

/// Describes a complete backup. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct BackupInfo {
    partitions: usize,
    /// The number of partitions whose data a second replica has confirmed.
    checked_partitions: usize,
    /// Whether all partitions were checked.
    is_checked: bool,
    /// The size of the data.
    bytes: u64,
    /// The identity of the cluster that was copied, or 0 if it had none.
    identity: u64,
    /// A cluster needs at least this `application_version` to restore the backup.
    application_version: u64,
    /// Whether the backup has the data that the whole cluster had at one moment.
    is_from_one_moment: bool,
    /// The same as a text, with the reason if the backup is not from one moment.
    consistency: Text,
}

/// Writes a backup of the whole cluster to a new file on this host, while the cluster keeps serving. Sets `number` to
/// the size of the data, and `backup`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_backup(node: Option<&Node>, path: Text, reply: Reply) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.backup(path.path("path")?)))
}

/// Continues an interrupted backup from its partial file, or starts a backup if there is no such file. The backup
/// contains the writes that were acknowledged before its first call. After an error, the partial file stays. Sets the
/// same fields as `raftyard_cluster_backup`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_resume_backup(node: Option<&Node>, path: Text, reply: Reply) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.resume_backup(path.path("path")?)))
}

/// Restores a backup into a new cluster, which serves no requests meanwhile. Repeat the call if it is interrupted. Sets
/// the same fields as `raftyard_cluster_backup`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_restore(node: Option<&Node>, path: Text, reply: Reply) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.restore(path.path("path")?)))
}

/// Like `raftyard_cluster_backup`, but passes the backup to the stream's `write`. Afterwards, make the data durable
/// yourself. After an error, the data that was written is recognised as incomplete.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_cluster_backup_to(
    node: Option<&Node>,
    callbacks: *const StreamCallbacks,
    state: *mut c_void,
    reply: Reply,
) -> Code {
    // SAFETY: the caller passes null or a table.
    unsafe { deliver_streamed(node, callbacks, state, reply, Cluster::backup_to) }
}

/// Like `raftyard_cluster_restore`, but gets the backup from the stream's `read`. The backup is read once to check it,
/// and then again to load it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_cluster_restore_from(
    node: Option<&Node>,
    callbacks: *const StreamCallbacks,
    state: *mut c_void,
    reply: Reply,
) -> Code {
    // SAFETY: the caller passes null or a table.
    unsafe { deliver_streamed(node, callbacks, state, reply, Cluster::restore_from) }
}

/// Reads a whole backup of a cluster, and verifies its checksums. It needs no node, and blocks. Unless `report` is
/// null, it receives null after an error, and otherwise a result with `backup`, which you free with
/// `raftyard_result_free`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_check_backup(path: Text, report: Option<&mut MaybeUninit<*mut Fields>>) -> Code {
    guard(|| give_result(report, || Ok(Backup::check(path.path("path")?)?.into())))
}

/// # Safety
/// See [`ForeignStream::new`].
unsafe fn deliver_streamed(
    node: Option<&Node>,
    callbacks: *const StreamCallbacks,
    state: *mut c_void,
    reply: Reply,
    start: fn(&Cluster, ForeignStream) -> Operation<Result<Backup, BackupError>>,
) -> Code {
    let (in_use, releaser, _) = release::channel();
    let releaser = reply.is_blocking().then_some(releaser);

    // SAFETY: the caller guarantees this.
    let stream = unsafe { ForeignStream::new(callbacks, state, in_use) };
    let code = deliver(node, reply, |cluster| Ok(start(cluster, stream?)));

    // A job that fails or is cancelled does not wait for its last callback, whose state may be on the caller's stack.
    if let Some(releaser) = releaser {
        releaser.release_within(Duration::MAX);
    }
    code
}

impl From<Backup> for Outcome {
    fn from(backup: Backup) -> Outcome {
        let info = |consistency| BackupInfo {
            partitions: backup.partitions,
            checked_partitions: backup.checked_partitions,
            is_checked: backup.is_checked(),
            bytes: backup.bytes,
            identity: backup.identity.map_or(0, ClusterId::get),
            application_version: backup.application_version,
            is_from_one_moment: backup.is_from_one_moment(),
            consistency,
        };

        Outcome::from(backup.bytes).with(|fields, arena| {
            let consistency = arena.text(backup.consistency.to_string());
            fields.backup = arena.one(info(consistency));
        })
    }
}
