//! Reports of apply progress. The body of a [`FrameKind::ApplyReports`](super::FrameKind::ApplyReports) frame is a
//! sequence of fixed-size records.

use super::frame::FrameError;
use crate::apply::ApplyState;
use raftyard_raft::{GroupId, LogIndex, ReplicaId};

/// The flag that asks the receiver for its own report. Other bits are reserved and ignored.
const WANTS_REPLY: u8 = 1;

/// How far one replica has applied its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ApplyReport {
    pub(crate) group: GroupId,
    /// The replica that sends the report.
    pub(crate) replica: ReplicaId,
    pub(crate) applied: LogIndex,
    pub(crate) state: ApplyState,
    /// Whether the receiver should reply with its own report.
    pub(crate) wants_reply: bool,
}

impl ApplyReport {
    /// The size of one record.
    pub(crate) const BYTES: usize = 26;

    /// Appends the record to a frame's body.
    pub(crate) fn write(&self, body: &mut Vec<u8>) {
        for number in [self.group.0, self.replica.0, self.applied.0] {
            body.extend_from_slice(&number.to_le_bytes());
        }
        let state = match self.state {
            ApplyState::Current => 0,
            ApplyState::Lagging => 1,
            ApplyState::Stalled => 2,
        };
        body.extend_from_slice(&[state, if self.wants_reply { WANTS_REPLY } else { 0 }]);
    }

    /// Parses a frame's body. An unknown state is read as stalled.
    pub(crate) fn read_all(body: &[u8]) -> Result<impl Iterator<Item = ApplyReport>, FrameError> {
        let (records, []) = body.as_chunks::<{ ApplyReport::BYTES }>() else {
            return Err(FrameError::Body("invalid length of an apply progress report; expected 26 bytes"));
        };
        Ok(records.iter().map(|record| {
            let numbers = record.as_chunks::<8>().0;
            let [group, replica, applied] = [0, 1, 2].map(|field| u64::from_le_bytes(numbers[field]));
            let [.., state, flags] = *record;
            ApplyReport {
                group: GroupId(group),
                replica: ReplicaId(replica),
                applied: LogIndex(applied),
                state: match state {
                    0 => ApplyState::Current,
                    1 => ApplyState::Lagging,
                    _ => ApplyState::Stalled,
                },
                wants_reply: flags & WANTS_REPLY != 0,
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: [u8; 26] = [2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 5, 4, 0, 0, 0, 0, 0, 0, 1, 1];

    #[test]
    fn the_layout_is_stable() {
        let (group, replica, applied) = (GroupId(0x0102), ReplicaId(3), LogIndex(0x0405));
        let report = ApplyReport { group, replica, applied, state: ApplyState::Lagging, wants_reply: true };
        let mut body = Vec::new();
        report.write(&mut body);
        assert_eq!(body, GOLDEN);
        assert!(ApplyReport::read_all(&GOLDEN.repeat(2)).expect("two records").eq([report; 2]));
    }

    #[test]
    fn a_truncated_record_is_rejected() {
        assert!((1..GOLDEN.len()).all(|len| ApplyReport::read_all(&GOLDEN[..len]).is_err()));
    }
}
