//! The frames of a consistency check.

use super::frame::FrameError;
use crate::consistency::ChecksumOutcome;
use raftyard_raft::{GroupId, LogIndex, ReplicaId};
use std::time::Duration;

/// A leader asks a member for the checksum of its state at an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChecksumRequest {
    /// Identifies the check. The reply repeats it.
    pub(crate) token: u64,
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) index: LogIndex,
    /// For how long the leader waits.
    pub(crate) timeout: Duration,
}

/// A member's reply to a [`ChecksumRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChecksumReply {
    pub(crate) token: u64,
    pub(crate) replica: ReplicaId,
    pub(crate) outcome: ChecksumOutcome,
}

impl ChecksumRequest {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let millis = u64::try_from(self.timeout.as_millis()).unwrap_or(u64::MAX);
        encode([self.token, self.group.0, self.replica.0, self.index.0, millis])
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<ChecksumRequest, FrameError> {
        let [token, group, replica, index, millis] = decode(bytes)?;
        let (group, replica, index) = (GroupId(group), ReplicaId(replica), LogIndex(index));
        Ok(ChecksumRequest { token, group, replica, index, timeout: Duration::from_millis(millis) })
    }
}

impl ChecksumReply {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (code, checksum) = match self.outcome {
            ChecksumOutcome::Checksum(checksum) => (1, checksum),
            ChecksumOutcome::Witness => (2, 0),
            ChecksumOutcome::NotOffered => (3, 0),
            ChecksumOutcome::TimedOut => (4, 0),
            ChecksumOutcome::Unavailable => (0, 0),
        };
        encode([self.token, self.replica.0, code, checksum])
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<ChecksumReply, FrameError> {
        let [token, replica, code, checksum] = decode(bytes)?;
        let outcome = match code {
            1 => ChecksumOutcome::Checksum(checksum),
            2 => ChecksumOutcome::Witness,
            3 => ChecksumOutcome::NotOffered,
            4 => ChecksumOutcome::TimedOut,
            _ => ChecksumOutcome::Unavailable,
        };
        Ok(ChecksumReply { token, replica: ReplicaId(replica), outcome })
    }
}

fn encode<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    numbers.into_iter().flat_map(u64::to_le_bytes).collect()
}

/// Later versions may append fields.
fn decode<const N: usize>(bytes: &[u8]) -> Result<[u64; N], FrameError> {
    let numbers = bytes.as_chunks().0.first_chunk::<N>();
    Ok(numbers.ok_or(FrameError::Body("a checksum request or reply is too short"))?.map(u64::from_le_bytes))
}
