//! Reads the data directory of a stopped node without modifying it.
//!
//! A recovery tool can use this module to find the newest intact replica of each group. Opening the node would not
//! show that, because a node drops corrupt entries without an error and expects its peers to send them again.

use crate::entries::{LogIndex, LogPosition, Term};
use crate::errors::{Cause, OpenError};
use crate::{GroupId, NodeId, ReplicaId};
use raftyard_raft::{DiskLoss, Entry};
use raftyard_storage::device::ReadOnlyDisk;
use raftyard_storage::io::WalId;
use raftyard_storage::manifest::Manifest;
use raftyard_storage::wal::read;
use raftyard_storage::wal::tools::{Finding, inspect, verify};
use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};

/// The data directory of a stopped node.
///
/// This type does not lock the directory. The caller must ensure that the node does not run while it is read.
///
/// # Examples
///
/// ```no_run
/// use raftyard::offline::StoppedNode;
///
/// let stopped = StoppedNode::open("data".as_ref())?.ok_or("no node has used this directory")?;
/// for replica in stopped.replicas()? {
///     println!("group {} is intact up to index {}", replica.group, replica.last_intact.index);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct StoppedNode {
    data_dir: PathBuf,
    node: NodeId,
    cluster: u64,
    logs: Vec<WalId>,
}

/// The state of a replica's log on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredReplica {
    /// The replica's group.
    pub group: GroupId,
    /// The replica's id.
    pub replica: ReplicaId,
    /// The last entry up to which the log is known to be intact. The term and the index are 0 if no entry is.
    pub last_intact: LogPosition,
    /// If the log has lost data, the last entry that it may have held before the loss. The term and the index are
    /// `u64::MAX` if that entry is unknown.
    pub lost_up_to: Option<LogPosition>,
}

impl StoppedNode {
    /// Reads the manifest in `data_dir`. Returns `None` if the directory has no manifest.
    ///
    /// # Errors
    /// Fails if the manifest cannot be read or is invalid.
    pub fn open(data_dir: &Path) -> Result<Option<StoppedNode>, OpenError> {
        let manifest = Manifest::read(&mut ReadOnlyDisk::new(data_dir.to_owned())).map_err(unreadable)?;
        Ok(manifest.map(|manifest| StoppedNode {
            data_dir: data_dir.to_owned(),
            node: manifest.node,
            cluster: manifest.cluster.0,
            logs: manifest.wals,
        }))
    }

    /// The id of the node that owns the directory.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The id of the node's cluster.
    #[must_use]
    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// The number of cores with which the node has last run.
    pub(crate) fn cores(&self) -> u16 {
        self.logs.len() as u16
    }

    /// Reads and verifies all logs, and returns the replicas in them. A group can appear more than once if the node
    /// stopped while the group was moving between cores.
    ///
    /// # Errors
    /// Fails if a log cannot be read. Corrupt entries are reported in the result instead.
    pub fn replicas(&self) -> Result<Vec<StoredReplica>, OpenError> {
        let (mut disk, mut replicas) = (ReadOnlyDisk::new(self.data_dir.clone()), Vec::new());
        for wal in &self.logs {
            let findings = verify(&mut disk, *wal, &mut |_| ()).map_err(unreadable)?.findings;
            for stored in inspect(&mut disk, *wal).map_err(unreadable)?.groups.into_iter().map(|summary| summary.group)
            {
                let (group, last) = (stored.group, stored.last);
                let lost_up_to = match stored.limit {
                    DiskLoss::None => None,
                    DiskLoss::Bound(bound) => Some(LogPosition { index: bound.index, term: bound.term }),
                    DiskLoss::Amnesia => Some(LogPosition { index: LogIndex(u64::MAX), term: Term(u64::MAX) }),
                };
                // Startup does not read the oldest entries, so it does not restrict a replica for losing them.
                let is_undetected =
                    |finding: &Finding| finding.lost.contains(&group) && !finding.limited.contains(&group);
                replicas.push(if findings.iter().any(is_undetected) {
                    let lost_up_to = lost_up_to.into_iter().chain([last]).max_by_key(|lost| (lost.term, lost.index));
                    StoredReplica { group, replica: stored.replica, last_intact: LogPosition::default(), lost_up_to }
                } else {
                    StoredReplica { group, replica: stored.replica, last_intact: last, lost_up_to }
                });
            }
        }
        Ok(replicas)
    }

    /// Returns the entries that follow the given position of each group. **They need not be committed.** A group is omitted if
    /// its log does not contain that position. This holds one core's whole log in memory at a time.
    ///
    /// # Errors
    /// Fails if a log cannot be read.
    pub fn entries_after(
        &self,
        positions: &BTreeMap<GroupId, LogPosition>,
    ) -> Result<BTreeMap<GroupId, Vec<Entry>>, OpenError> {
        let (mut disk, mut tails) = (ReadOnlyDisk::new(self.data_dir.clone()), BTreeMap::<_, Vec<Entry>>::new());
        let end = |entries: &[Entry]| entries.last().map(|last| (last.term, last.index));
        for wal in &self.logs {
            let reading = read(&mut disk, *wal).map_err(unreadable)?;
            let mut loaded = reading.load(&mut disk, *wal).map_err(unreadable)?;
            for stored in &reading.recovered.groups {
                let (Some(position), Some(mut entries)) = (positions.get(&stored.group), loaded.remove(&stored.group))
                else {
                    continue;
                };
                let found = entries.iter().position(|entry| entry.position() == *position).map(|found| found + 1);
                let Some(first) = found.or((stored.base == *position).then_some(0)) else { continue };
                // A group that was moving between cores is in two logs.
                let (tail, known) = (entries.split_off(first), tails.entry(stored.group).or_default());
                if end(&tail) > end(known) {
                    *known = tail;
                }
            }
        }
        Ok(tails)
    }
}

fn unreadable(error: impl Error + Send + Sync + 'static) -> OpenError {
    OpenError::failed(Cause::Storage, error)
}
