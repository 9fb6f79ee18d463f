//! The frames with which a core confirms the reads of many groups at once.

use super::frame::{Frame, FrameError, FrameKind};
use crate::identity::GroupIdentity;
use raftyard_raft::{GroupId, LogIndex, ReplicaId, Term};

/// The frames share their kinds with those for coalescing, whose bodies are always longer.
pub(crate) const QUESTIONS_KIND: FrameKind = FrameKind::CoalesceRequest;
pub(crate) const ANSWERS_KIND: FrameKind = FrameKind::CoalesceAnswer;

const DECLINED: u64 = u64::MAX;

/// The body of both frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RoundId {
    /// The boot id of the process that asks. An answer may reach its successor.
    pub(crate) boot: u64,
    pub(crate) number: u64,
}

/// Asks whether a replica is still in a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Question {
    pub(crate) group: GroupId,
    pub(crate) identity: GroupIdentity,
    pub(crate) to: ReplicaId,
    pub(crate) term: Term,
    pub(crate) configuration_index: LogIndex,
    /// A leader's commit index, whose entry has `term`. A follower sends zero.
    pub(crate) commit: LogIndex,
}

pub(crate) type EncodedQuestion = [[u8; 8]; 6];

impl RoundId {
    pub(crate) fn encode(self) -> [[u8; 8]; 2] {
        [self.boot, self.number].map(u64::to_le_bytes)
    }

    /// Returns `None` if a frame of one of the two kinds is about coalescing.
    pub(crate) fn read(frame: &Frame<'_>) -> Option<RoundId> {
        let (&[boot, number], []) = frame.body.as_chunks() else { return None };
        Some(RoundId { boot: u64::from_le_bytes(boot), number: u64::from_le_bytes(number) })
    }
}

impl Question {
    pub(crate) fn encode(self) -> EncodedQuestion {
        let identity = u64::from_le_bytes(self.identity.to_bytes());
        [self.group.0, identity, self.to.0, self.term.0, self.configuration_index.0, self.commit.0]
            .map(u64::to_le_bytes)
    }

    pub(crate) fn read(bytes: &EncodedQuestion) -> Question {
        let [group, identity, to, term, configuration_index, commit] = bytes.map(u64::from_le_bytes);

        Question {
            group: GroupId(group),
            identity: GroupIdentity::from_bits(identity),
            to: ReplicaId(to),
            term: Term(term),
            configuration_index: LogIndex(configuration_index),
            commit: LogIndex(commit),
        }
    }

    /// Splits the payload of a frame into its questions.
    pub(crate) fn split(payload: &[u8]) -> Result<&[EncodedQuestion], FrameError> {
        if !payload.len().is_multiple_of(size_of::<EncodedQuestion>()) {
            return Err(FrameError::Body("a frame ends in the middle of a read check"));
        }
        Ok(payload.as_chunks().0.as_chunks().0)
    }
}

pub(crate) fn encode_answer(answer: Option<LogIndex>) -> [u8; 8] {
    answer.map_or(DECLINED, |index| index.0).to_le_bytes()
}

/// Decodes the answers to `count` questions.
pub(crate) fn read_answers(payload: &[u8], count: usize) -> Result<impl Iterator<Item = Option<LogIndex>>, FrameError> {
    if payload.len() != count * size_of::<u64>() {
        return Err(FrameError::Body("a frame does not have one answer for each read check"));
    }

    let numbers = payload.as_chunks().0.iter().copied().map(u64::from_le_bytes);
    Ok(numbers.map(|number| (number != DECLINED).then_some(LogIndex(number))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable() {
        let golden = [1, 2, 3, 4, 5, 6].map(u64::to_le_bytes);
        let bytes = golden.as_flattened();
        let question = Question {
            group: GroupId(1),
            identity: GroupIdentity::from_bits(2),
            to: ReplicaId(3),
            term: Term(4),
            configuration_index: LogIndex(5),
            commit: LogIndex(6),
        };
        assert_eq!(question.encode(), golden);
        assert_eq!(Question::split(bytes).map(|all| Question::read(&all[0])), Ok(question));
        assert!((1..48).all(|cut| Question::split(&bytes[..cut]).is_err()));

        let id = |body| RoundId::read(&Frame { kind: QUESTIONS_KIND, payload: &[], body });
        assert_eq!(id(&bytes[..16]), Some(RoundId { boot: 1, number: 2 }));
        assert_eq!(id(&bytes[..24]), None);

        let answers = [None, Some(LogIndex(1))];
        let encoded = answers.map(encode_answer);
        assert_eq!(encoded, [[0xff; 8], golden[0]]);
        assert!(read_answers(encoded.as_flattened(), 2).unwrap().eq(answers));
        assert!(read_answers(encoded.as_flattened(), 3).is_err());
    }
}
