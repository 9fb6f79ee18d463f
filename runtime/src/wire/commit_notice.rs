//! Commit notices, with which a leader's core sends the commit indexes of many idle groups in one frame, and the confirmations of
//! these frames.

use super::frame::{Frame, FrameError, FrameKind};
use raftyard_raft::{GroupId, LogIndex, LogPosition, ReplicaId, Term};

/// States that an entry of a group is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommitNotice {
    pub(crate) group: GroupId,
    pub(crate) committed: LogPosition,
    /// The follower. A group that is created again has other replica ids, and may have another entry at the same position.
    pub(crate) to: ReplicaId,
}

/// A [`CommitNotice`] as it appears in the payload of a frame.
pub(crate) type EncodedNotice = [[u8; 8]; 4];

impl CommitNotice {
    pub(crate) fn encode(self) -> EncodedNotice {
        [self.group.0, self.committed.index.0, self.committed.term.0, self.to.0].map(u64::to_le_bytes)
    }

    pub(crate) fn read(bytes: &EncodedNotice) -> CommitNotice {
        let [group, index, term, to] = bytes.map(u64::from_le_bytes);
        let committed = LogPosition { index: LogIndex(index), term: Term(term) };
        CommitNotice { group: GroupId(group), committed, to: ReplicaId(to) }
    }

    /// Splits the payload of a frame into its notices.
    pub(crate) fn split(payload: &[u8]) -> Result<&[EncodedNotice], FrameError> {
        let (numbers, bytes_left) = payload.as_chunks();
        match (numbers.as_chunks(), bytes_left) {
            ((notices, []), []) => Ok(notices),
            _ => Err(FrameError::Body("a frame ends in the middle of a commit notice")),
        }
    }
}

/// The body of a frame with commit notices, or of its confirmation. These frames have the kinds of a coalescing request and of an
/// agreement, whose bodies are always longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NoticeHead {
    /// The sender's id for the heartbeat pairing between the two cores.
    pub own: u64,
    /// The receiver's id for the pairing.
    pub heard: u64,
    /// The number of the pairing's notices that precede those in this frame. In a confirmation, it is the number of notices that
    /// have arrived without a gap.
    pub count: u64,
}

impl NoticeHead {
    pub(crate) fn encode(self) -> [[u8; 8]; 3] {
        [self.own, self.heard, self.count].map(u64::to_le_bytes)
    }

    /// Decodes the body of a frame. Returns `None` if the frame neither has commit notices nor confirms them.
    #[must_use]
    pub fn read(frame: &Frame<'_>) -> Option<NoticeHead> {
        let (&[own, heard, count], []) = frame.body.as_chunks() else { return None };
        let [own, heard, count] = [own, heard, count].map(u64::from_le_bytes);
        matches!(frame.kind, FrameKind::CoalesceRequest | FrameKind::CoalesceAnswer).then_some(NoticeHead {
            own,
            heard,
            count,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::CoreHeartbeat;

    #[test]
    fn encoding_is_stable() {
        let notice = CommitNotice {
            group: GroupId(1),
            committed: LogPosition { index: LogIndex(2), term: Term(3) },
            to: ReplicaId(4),
        };
        let head = NoticeHead { own: 1, heard: 2, count: 3 };
        let mut golden = [0; 32];
        (golden[0], golden[8], golden[16], golden[24]) = (1, 2, 3, 4);
        assert_eq!([notice.encode().as_flattened(), head.encode().as_flattened()], [&golden, &golden[..24]]);
        assert_eq!(CommitNotice::split(&golden).map(|notices| CommitNotice::read(&notices[0])), Ok(notice));
        assert!((1..32).all(|cut| CommitNotice::split(&golden[..cut]).is_err()));
        let read = |body: &[u8]| NoticeHead::read(&Frame { kind: FrameKind::CoalesceRequest, payload: &[], body });
        assert_eq!((read(&golden[..24]), read(&CoreHeartbeat::default().encode())), (Some(head), None));
    }
}
