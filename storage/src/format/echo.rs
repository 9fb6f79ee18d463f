//! Each batch repeats the state of every group that the previous batch touched. This *echo* ensures that one corrupt
//! batch cannot erase a replica's vote or acknowledged position.

use super::field::Fields;
use crate::io::WalId;
use raftyard_raft::{DiskLoss, GroupId, HardState, LogIndex, LogPosition, ReplicaId, Term};

/// The size of one echo, in bytes.
pub const ECHO_BYTES: usize = 48;
/// A marker in the term field, above any real term: the replica was removed.
const REMOVED: u64 = u64::MAX;
/// A marker in the term field: the replica's log is unknown.
const AMNESIA: u64 = u64::MAX - 1;
/// A marker in the term field: the replica moved to another log of this node.
const MOVED: u64 = u64::MAX - 2;
/// A bit in the index field: the replica is restricted after data loss.
const LIMITED: u64 = 1 << 63;
/// A bit in the term of the newest position: the replica is a copy that has not moved in yet.
const ARRIVING: u64 = 1 << 63;

const _: () = assert!(Term::MAX.0 < MOVED && LogIndex::MAX.0 < LIMITED && Term::MAX.0 < ARRIVING);

/// A summary of a group's state after the previous batch. It preserves the group's vote and position if that batch is
/// lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo {
    /// The group.
    pub group: GroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// The state of the replica.
    pub state: EchoState,
    /// Whether the replica was still an incomplete copy, which was being moved here from another log on this node.
    pub arriving: bool,
}

/// The state of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EchoState {
    /// The replica has a log.
    There {
        /// The replica's term and vote.
        hard_state: HardState,
        /// The newest position that the replica may have acknowledged. This is normally its last entry. After data loss, it
        /// is the position in `DiskLoss::Bound`.
        claim: LogPosition,
        /// Whether the replica is restricted, because it lost data on disk and has not been repaired yet.
        limited: bool,
    },
    /// The replica's log is unknown, because of data loss.
    Amnesia,
    /// The replica was removed.
    Removed,
    /// The replica moved to another log on this node.
    Moved {
        /// The number of times that the replica has moved on this node.
        epoch: u32,
        /// The destination log.
        to: WalId,
    },
}

impl EchoState {
    pub(crate) fn of(limit: DiskLoss, hard_state: HardState, claim: LogPosition) -> EchoState {
        match limit {
            DiskLoss::Amnesia => EchoState::Amnesia,
            _ => EchoState::There { hard_state, claim, limited: limit != DiskLoss::None },
        }
    }
}

impl Echo {
    /// Encodes the echo.
    #[inline]
    #[must_use]
    pub fn encode(&self) -> [u8; ECHO_BYTES] {
        let (term, hard_state, last, mark) = match self.state {
            EchoState::There { hard_state, claim, limited } => {
                (hard_state.term.0, hard_state, claim, if limited { LIMITED } else { 0 })
            }
            EchoState::Amnesia => (AMNESIA, HardState::default(), LogPosition::default(), 0),
            EchoState::Removed => (REMOVED, HardState::default(), LogPosition::default(), 0),
            EchoState::Moved { epoch, to } => {
                let moved = u64::from(epoch) | u64::from(to.0) << 32;
                (MOVED, HardState::default(), LogPosition::default(), moved)
            }
        };
        let vote = hard_state.vote.map_or(0, |vote| vote.0);
        let arriving = if self.arriving { ARRIVING } else { 0 };
        let mut bytes = [0; ECHO_BYTES];
        let numbers = [self.group.0, self.replica.0, term, vote, last.term.0 | arriving, last.index.0 | mark];
        for (place, number) in bytes.as_chunks_mut().0.iter_mut().zip(numbers) {
            *place = number.to_le_bytes();
        }
        bytes
    }

    fn decode(fields: &mut Fields<'_>) -> Option<Echo> {
        let (group, replica) = (GroupId(fields.u64()?), ReplicaId(fields.u64()?));
        let (term, vote) = (fields.u64()?, fields.u64()?);
        let (last_term, marked) = (fields.u64()?, fields.u64()?);
        let (last_term, arriving) = (Term(last_term & !ARRIVING), last_term & ARRIVING != 0);
        let last = LogPosition { term: last_term, index: LogIndex(marked & !LIMITED) };
        let hard_state = HardState { term: Term(term), vote: (vote != 0).then_some(ReplicaId(vote)) };
        let nothing_before = vote == 0 && last_term == Term(0);
        let state = match term {
            REMOVED if nothing_before && marked == 0 && !arriving => EchoState::Removed,
            AMNESIA if nothing_before && marked == 0 => EchoState::Amnesia,
            MOVED if nothing_before && marked >> 48 == 0 && marked as u32 != 0 && !arriving => {
                EchoState::Moved { epoch: marked as u32, to: WalId((marked >> 32) as u16) }
            }
            MOVED.. => return None,
            _ => EchoState::There { hard_state, claim: last, limited: marked & LIMITED != 0 },
        };
        Some(Echo { group, replica, state, arriving })
    }
}

/// Decodes a batch's echo section. Returns `None` if any echo is invalid.
pub fn decode_all(section: &[u8]) -> Option<impl Iterator<Item = Echo> + '_> {
    let (echoes, []) = section.as_chunks::<ECHO_BYTES>() else { return None };
    let mut echoes = echoes.iter().map(|bytes| Echo::decode(&mut Fields::new(bytes)));
    echoes.clone().all(|echo| echo.is_some()).then(|| std::iter::from_fn(move || echoes.next().flatten()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echo_round_trips() {
        let hard_state = HardState { term: Term(7), vote: Some(ReplicaId(2)) };
        let last = LogPosition { index: LogIndex(9), term: Term(6) };
        let state = EchoState::There { hard_state, claim: last, limited: false };
        let there = Echo { group: GroupId(1), replica: ReplicaId(3), state, arriving: false };
        let limited = Echo { state: EchoState::There { hard_state, claim: last, limited: true }, ..there };
        let gone = Echo { group: GroupId(5), replica: ReplicaId(4), state: EchoState::Removed, arriving: false };
        let moved = Echo { state: EchoState::Moved { epoch: 3, to: WalId(2) }, ..gone };
        let arriving = Echo { arriving: true, ..limited };
        let lost = Echo { state: EchoState::Amnesia, ..gone };
        let all = [there, gone, lost, limited, moved, arriving, Echo { arriving: true, ..lost }];
        let section = all.map(|echo| echo.encode()).concat();
        assert_eq!(decode_all(&section).unwrap().collect::<Vec<_>>(), all);
        assert!(decode_all(&section[1..]).is_none());
        // All fields after a marker must be zero.
        for at in [24, 32, 40] {
            let mut echo = gone.encode();
            echo[at] = 1;
            assert!(decode_all(&[there.encode(), echo].concat()).is_none(), "byte {at}");
        }
    }
}
