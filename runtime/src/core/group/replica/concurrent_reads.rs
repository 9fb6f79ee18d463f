//! The reads of one group that its store serves [outside of the group's lane](crate::store::ConcurrentReads).
//!
//! A read is removed from here when its replica stops. The late result of a read that has seen deleted or replaced data therefore finds
//! no caller.

use crate::core::group::reads::ReadReply;
use crate::core::jobs::Claim;
use crate::request::{Answer, ReadAnswer, ReadError, Unavailable};
use bytes::Bytes;
use raftyard_raft::Instant;
use std::collections::VecDeque;

/// The submitted reads, oldest first.
#[derive(Default)]
pub(super) struct SubmittedReads(VecDeque<SubmittedRead>);

pub(super) struct SubmittedRead {
    pub(super) claim: Claim,
    pub(super) expires: Instant,
    pub(super) reply: ReadReply,
    /// The index that was applied when the read was submitted, and the response if the store takes too long.
    pub(super) timed_out: ReadAnswer,
}

impl SubmittedReads {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn push(&mut self, read: SubmittedRead) {
        self.0.push_back(read);
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.0.front().map(|read| read.expires)
    }

    /// Responds to a read, unless it has expired or failed meanwhile.
    pub(super) fn complete(&mut self, claim: &Claim, response: Option<Bytes>, answers: &mut impl Extend<Answer>) {
        let position = self.0.iter().position(|read| read.claim.is(claim));
        let Some(read) = position.and_then(|position| self.0.remove(position)) else { return };
        let result = response.map(|response| ReadAnswer { response, ..read.timed_out }).ok_or(ReadError::LeaderChanged);
        answers.extend([Answer::Read(read.reply, result)]);
    }

    /// Ends the reads that have timed out. A read that has not started never will, so only such a read is worth repeating.
    pub(super) fn expire(&mut self, now: Instant, answers: &mut impl Extend<Answer>) {
        while let Some(read) = self.0.pop_front_if(|read| read.expires <= now) {
            let result = if read.claim.take() { Err(ReadError::TimedOut) } else { Ok(read.timed_out) };
            answers.extend([Answer::Read(read.reply, result)]);
        }
    }

    pub(super) fn fail_pending(&mut self, why: Unavailable, answers: &mut impl Extend<Answer>) {
        for read in self.0.drain(..) {
            read.claim.take();
            answers.extend([Answer::Read(read.reply, Err(why.into()))]);
        }
    }
}
