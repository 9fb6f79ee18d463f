//! The reads of one group that its store serves [outside of the group's lane](crate::store::ConcurrentReads).
//! Reads in the lane are also kept here if they have a deadline, because they are cancelled in the same way.
//!
//! A replica that stops takes the reply channels of its reads, before any job can delete its data. The late result of
//! a read that has seen deleted data therefore finds no caller.

use crate::core::group::reads::ReadReply;
use crate::core::machine::claim::Claim;
use crate::request::{Answer, ReadAnswer, ReadError, Unavailable};
use bytes::Bytes;
use raftyard_raft::{Instant, LogIndex};
use std::collections::VecDeque;
use std::time::Duration;

/// The submitted reads, in the order of their [deadlines](SubmittedRead::deadline).
#[derive(Default)]
pub(super) struct SubmittedReads(VecDeque<SubmittedRead>);

pub(super) struct SubmittedRead {
    pub(super) claim: Claim,
    pub(super) stage: Stage,
    pub(super) expires: Instant,
    /// The index that was applied when the read was submitted, and the response if the store takes too long.
    pub(super) timed_out: ReadAnswer,
}

/// A read is blamed for its timeout only if the store has had half of that time for it. Any other read is worth repeating.
#[derive(Clone, Copy)]
pub(super) enum Stage {
    /// The read is cancelled unless it has started by this time. An overloaded store would otherwise get only reads that are about
    /// to expire.
    StartsBy(Instant),
    StartedInTime,
    /// Like `StartsBy`, for a read that has too little time to be blamed. It has an early deadline, or has waited long
    /// for its confirmation or its entries.
    StartsLateBy(Instant),
    StartedLate,
    /// The read is in its group's lane, and may start until it expires.
    InLane,
}

impl Stage {
    pub(super) fn new(now: Instant, expires: Instant, timeout: Duration) -> Stage {
        let remaining = expires.since(now);
        let spare = remaining.saturating_sub(timeout / 2);

        if spare >= timeout / 4 {
            Stage::StartsBy(now.after(spare))
        } else {
            Stage::StartsLateBy(now.after(remaining / 2))
        }
    }
}

impl SubmittedRead {
    fn answer(self, result: impl FnOnce(ReadAnswer) -> Result<ReadAnswer, ReadError>) -> Option<Answer> {
        let reply = self.claim.take_reply()?;
        Some(Answer::Read(reply, result(self.timed_out)))
    }

    const fn deadline(&self) -> Instant {
        if let Stage::StartsBy(at) | Stage::StartsLateBy(at) = self.stage { at } else { self.expires }
    }
}

impl SubmittedReads {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn push(&mut self, read: SubmittedRead) {
        self.0.insert(self.0.partition_point(|other| other.deadline() <= read.deadline()), read);
    }

    /// Adds a read that the lane runs when it has applied `index`. Returns the claim for the read's job.
    pub(super) fn push_in_lane(&mut self, index: LogIndex, expires: Instant, reply: ReadReply) -> Claim {
        let claim = Claim::with_reply(reply);
        let timed_out = ReadAnswer { index, response: Bytes::new() };

        self.push(SubmittedRead { claim: claim.clone(), stage: Stage::InLane, expires, timed_out });
        claim
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.0.front().map(SubmittedRead::deadline)
    }

    /// Responds to a read, unless its job has responded, or it has expired or failed meanwhile.
    pub(super) fn complete(&mut self, claim: &Claim, response: Option<Bytes>, answers: &mut impl Extend<Answer>) {
        if claim.is_abandoned() {
            // This saves a search of all reads for each expired read.
            return;
        }

        let position = self.0.iter().position(|read| read.claim.is(claim));
        let Some(read) = position.and_then(|position| self.0.remove(position)) else { return };
        let response = response.ok_or(ReadError::LeaderChanged);
        answers.extend(read.answer(|submitted| Ok(ReadAnswer { response: response?, ..submitted })));
    }

    /// Responds to the reads that have timed out, and cancels those that have not started.
    pub(super) fn expire(&mut self, now: Instant, answers: &mut impl Extend<Answer>) {
        while let Some(read) = self.0.pop_front_if(|read| read.deadline() <= now) {
            let has_started = !read.claim.take();
            match read.stage {
                Stage::StartsBy(_) if has_started => self.push(SubmittedRead { stage: Stage::StartedInTime, ..read }),
                Stage::StartsLateBy(_) if has_started => self.push(SubmittedRead { stage: Stage::StartedLate, ..read }),
                Stage::StartedInTime => answers.extend(read.answer(Ok)),
                _ => answers.extend(read.answer(|_| Err(ReadError::TimedOut))),
            }
        }
    }

    pub(super) fn fail_pending(&mut self, why: Unavailable, answers: &mut impl Extend<Answer>) {
        for read in self.0.drain(..) {
            read.claim.take();
            answers.extend(read.answer(|_| Err(why.into())));
        }
    }
}

/// A blocked job shares its claim, and would keep the caller waiting after the core has stopped.
impl Drop for SubmittedReads {
    fn drop(&mut self) {
        self.0.iter().for_each(|read| drop(read.claim.take_reply()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use asyncband::oneshot;

    #[test]
    fn a_job_does_not_keep_the_caller_of_a_stopped_core_waiting() {
        let mut reads = SubmittedReads::default();
        let (reply, answer) = oneshot::channel();
        let _job = reads.push_in_lane(LogIndex(1), Instant(10), reply);

        drop(reads);
        assert_eq!(answer.try_recv(), Err(oneshot::TryRecvError::Disconnected));
    }

    #[test]
    fn only_a_read_that_has_started_in_time_is_blamed_for_its_timeout() {
        let (mut reads, mut answers) = (SubmittedReads::default(), Vec::new());
        let timed_out = ReadAnswer { index: LogIndex(1), response: "too slow".into() };
        let [late, running, queued] = [
            Stage::new(Instant(0), Instant(10), Duration::from_nanos(100)),
            Stage::StartsBy(Instant(5)),
            Stage::StartsBy(Instant(5)),
        ]
        .map(|stage| {
            let (reply, answer) = oneshot::channel();
            let claim = Claim::with_reply(reply);
            reads.push(SubmittedRead {
                claim: claim.clone(),
                stage,
                expires: Instant(10),
                timed_out: timed_out.clone(),
            });
            (claim, answer)
        });
        assert!(late.0.take() && running.0.take());
        assert_eq!(reads.next_expiry(), Some(Instant(5)));
        reads.expire(Instant(5), &mut answers);
        assert!(!queued.0.take(), "the read must not start any more");
        assert_eq!((reads.len(), reads.next_expiry()), (2, Some(Instant(10))));
        reads.expire(Instant(10), &mut answers);
        answers.drain(..).for_each(Answer::deliver);
        let results = [late, running, queued].map(|(_, answer)| answer.try_recv().unwrap());
        assert_eq!(results, [Err(ReadError::TimedOut), Ok(timed_out), Err(ReadError::TimedOut)]);
    }
}
