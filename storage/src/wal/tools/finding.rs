//! The result of verifying a log.

use crate::format::BatchSeq;
use crate::format::record::RecordFault;
use crate::io::{FilePath, WalId};
use crate::wal::error::WalError;
use raftyard_raft::{GroupId, LogIndex};

/// The result of verifying a log.
#[derive(Clone, Debug, Default)]
pub struct Verification {
    /// The id of the log.
    pub wal: WalId,
    /// The number of segments read.
    pub segments: usize,
    /// The number of intact batches.
    pub batches: u64,
    /// The number of records in those batches. Each record's own checksum was verified.
    pub records: u64,
    /// The number of bytes that were checksummed.
    pub checked_bytes: u64,
    /// The number of groups whose live records were read.
    pub groups: usize,
    /// The number of readable entries in those groups.
    pub entries: u64,
    /// The number of readable snapshot chunks in those groups.
    pub pieces: u64,
    /// The last batch.
    pub last: BatchSeq,
    /// The last batch that the log proves to have been durable. Corruption of a later batch cannot be distinguished
    /// from a torn write.
    pub durable_upto: BatchSeq,
    /// The location of a torn batch at the end of the log. A torn batch is not corruption.
    pub tear: Option<(FilePath, u64)>,
    /// The corruption that was found, in disk order. Empty if the log is intact.
    pub findings: Vec<Finding>,
}

/// One instance of corruption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The file.
    pub file: FilePath,
    /// The byte offset in the file.
    pub offset: u64,
    /// The kind of corruption.
    pub fault: Fault,
    /// The groups that had records in the lost batches, or `None` if they are unknown.
    pub touched: Option<Vec<GroupId>>,
    /// The groups that lost live entries or snapshots as a result, sorted.
    pub lost: Vec<GroupId>,
    /// The groups that the next startup will restrict as a result, sorted. Empty if startup does not read this part of
    /// the log.
    pub limited: Vec<GroupId>,
}

/// A kind of corruption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Durable batches are lost. If they were the first batches of the log, only the sequence number of the last lost batch
    /// is known.
    Batches {
        /// The first lost batch.
        first: BatchSeq,
        /// The last lost batch.
        last: BatchSeq,
        /// Whether the following batch identifies the affected groups.
        explained: bool,
    },
    /// A record's checksum does not match, although its batch's checksum does.
    Record {
        /// The batch.
        sequence: BatchSeq,
        /// The reason why the record is invalid.
        fault: RecordFault,
    },
    /// Live entries cannot be read from their recorded location.
    Entries {
        /// The group.
        group: GroupId,
        /// The first unreadable entry.
        first: LogIndex,
        /// The last unreadable entry.
        last: LogIndex,
    },
    /// A chunk of a group's snapshot cannot be read from its recorded location.
    Snapshot {
        /// The group.
        group: GroupId,
    },
    /// One copy of a segment's header is corrupt. The other copy is intact.
    HeaderCopy,
    /// A file of the log cannot be read.
    File(WalError),
    /// Startup would fail with this error.
    Refused(WalError),
}

/// The progress of a verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerifyStep {
    /// The name of the current phase.
    pub phase: &'static str,
    /// The number of bytes read so far.
    pub done: u64,
    /// The total number of bytes.
    pub total: u64,
}

impl Finding {
    pub(super) fn new(file: FilePath, offset: u64, fault: Fault) -> Finding {
        Finding { file, offset, fault, touched: None, lost: Vec::new(), limited: Vec::new() }
    }

    /// Sorts each list of groups and removes duplicates.
    pub(super) fn tidy(&mut self) {
        for groups in [Some(&mut self.lost), Some(&mut self.limited), self.touched.as_mut()].into_iter().flatten() {
            groups.sort_unstable();
            groups.dedup();
        }
    }
}
