//! The reasons for rejecting a message, and which of them are reported to the operator.

use super::{Output, Protocol};
use std::fmt;

/// The reason why a message was rejected. Each reason has a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Rejection {
    /// The message cannot be decoded, or has an invalid value.
    Malformed,
    /// The sender is not a configured member.
    NotMember,
    /// The sender uses this member's id.
    OwnId,
    /// The sender's data directory differs from the recorded directory.
    OtherStore,
    /// A member that was removed from the list has responded at the address of a new member.
    RemovedMember,
    /// A term or version is so high that it would leave too few successors.
    NumberTooHigh,
    /// The sender's term is outdated.
    OldTerm,
    /// This member has not been admitted yet, so it cannot vote.
    NotAdmitted,
    /// This member has voted for another candidate in this term, or the term already has another leader.
    VoteGiven,
    /// The candidate's configuration is older.
    OldConfiguration,
    /// The term already has another leader. Members that run the Go package can elect two leaders in one term.
    SecondLeader,
    /// This member holds a configuration from the leader that is newer than the configuration that the leader now sends.
    Contradicted,
    /// Another member rejected this leader's heartbeat.
    HeartbeatRejected,
}

impl Rejection {
    /// Returns whether this rejection also occurs in normal operation. The other rejections need an operator's attention.
    fn is_expected(self) -> bool {
        use Rejection::{HeartbeatRejected, NotAdmitted, OldConfiguration, OldTerm, VoteGiven};
        matches!(self, OldTerm | NotAdmitted | VoteGiven | OldConfiguration | HeartbeatRejected)
    }

    /// The cause and, where there is one, the remedy, for the log.
    pub(crate) fn explanation(self) -> &'static str {
        match self {
            Rejection::Malformed => "the message is malformed",
            Rejection::NotMember => "the sender is not a member; make the member lists the same on all members",
            Rejection::OwnId => "the sender has this member's id; give each member a different id",
            Rejection::OtherStore => {
                "the sender's data directory has changed; remove the sender and add a member with a new id"
            }
            Rejection::RemovedMember => "a removed member responded at a new member's address; stop the removed member",
            Rejection::NumberTooHigh => "the message's term or version is too high",
            Rejection::OldTerm => "the sender's term is outdated",
            Rejection::NotAdmitted => {
                "this member is starting for the first time and cannot vote until all members have replied"
            }
            Rejection::VoteGiven => "this member has already voted in this term",
            Rejection::OldConfiguration => "the candidate's configuration is older than this member's",
            Rejection::SecondLeader => "the term already has a different leader",
            Rejection::Contradicted => {
                "the leader sent an older configuration after it had already sent a newer configuration"
            }
            Rejection::HeartbeatRejected => "another member rejected this leader's heartbeat",
        }
    }
}

/// These texts are the keys of the `refused` counters in status replies, so they must not change.
impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Rejection::Malformed => "malformed",
            Rejection::NotMember => "sender is no member",
            Rejection::OwnId => "sender has this member's id",
            Rejection::OtherStore => "sender has another data directory than it had",
            Rejection::RemovedMember => "response from a removed member",
            Rejection::NumberTooHigh => "term or version too high",
            Rejection::OldTerm => "term is over",
            Rejection::NotAdmitted => "not admitted yet",
            Rejection::VoteGiven => "vote is given",
            Rejection::OldConfiguration => "candidate's configuration is older",
            Rejection::SecondLeader => "term has another leader",
            Rejection::Contradicted => "leader has an older configuration than it sent",
            Rejection::HeartbeatRejected => "heartbeat refused by another member",
        })
    }
}

impl Protocol {
    /// Counts a rejection, and reports it unless it is ordinary. `who` is untrusted input from the wire.
    pub(super) fn reject(&mut self, rejection: Rejection, sender: &str) {
        *self.refusals.entry(rejection).or_default() += 1;
        if !rejection.is_expected() {
            self.outputs.push(Output::Refused(rejection, sender.chars().take(SENDER_CHARS_MAX).collect()));
        }
    }
}

/// Maximum number of characters of an untrusted sender name that are reported.
const SENDER_CHARS_MAX: usize = 64;
