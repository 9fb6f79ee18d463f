//! The reasons for rejecting a message, and which of them are reported to the operator.

use super::{Output, Protocol};
use std::fmt;

/// The reason why a message was rejected. Each reason has a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Refusal {
    /// The message cannot be decoded, or has an invalid value.
    Malformed,
    /// The sender is not a configured member.
    Stranger,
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
    HeartbeatRefused,
}

impl Refusal {
    /// Returns whether this rejection also occurs in normal operation. The other rejections need an operator's attention.
    fn is_ordinary(self) -> bool {
        use Refusal::{HeartbeatRefused, NotAdmitted, OldConfiguration, OldTerm, VoteGiven};
        matches!(self, OldTerm | NotAdmitted | VoteGiven | OldConfiguration | HeartbeatRefused)
    }

    /// The cause and, where there is one, the remedy, for the log.
    pub(crate) fn explanation(self) -> &'static str {
        match self {
            Refusal::Malformed => "the message is malformed",
            Refusal::Stranger => "the sender is not a member; make the member lists the same on all members",
            Refusal::OwnId => "the sender has this member's id; give each member a different id",
            Refusal::OtherStore => {
                "the sender's data directory has changed; remove the sender and add a member with a new id"
            }
            Refusal::RemovedMember => "a removed member responded at a new member's address; stop the removed member",
            Refusal::NumberTooHigh => "the message's term or version is too high",
            Refusal::OldTerm => "the sender's term is outdated",
            Refusal::NotAdmitted => {
                "this member is starting for the first time and cannot vote until all members have replied"
            }
            Refusal::VoteGiven => "this member has already voted in this term",
            Refusal::OldConfiguration => "the candidate's configuration is older than this member's",
            Refusal::SecondLeader => "the term already has a different leader",
            Refusal::Contradicted => {
                "the leader sent an older configuration after it had already sent a newer configuration"
            }
            Refusal::HeartbeatRefused => "another member rejected this leader's heartbeat",
        }
    }
}

/// These texts are the keys of the `refused` counters in status replies, so they must not change.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Malformed => "malformed",
            Refusal::Stranger => "sender is no member",
            Refusal::OwnId => "sender has this member's id",
            Refusal::OtherStore => "sender has another data directory than it had",
            Refusal::RemovedMember => "response from a removed member",
            Refusal::NumberTooHigh => "term or version too high",
            Refusal::OldTerm => "term is over",
            Refusal::NotAdmitted => "not admitted yet",
            Refusal::VoteGiven => "vote is given",
            Refusal::OldConfiguration => "candidate's configuration is older",
            Refusal::SecondLeader => "term has another leader",
            Refusal::Contradicted => "leader has an older configuration than it sent",
            Refusal::HeartbeatRefused => "heartbeat refused by another member",
        })
    }
}

impl Protocol {
    /// Counts a rejection, and reports it unless it is ordinary. `who` is untrusted input from the wire.
    pub(super) fn refuse(&mut self, refusal: Refusal, who: &str) {
        *self.refusals.entry(refusal).or_default() += 1;
        if !refusal.is_ordinary() {
            self.outputs.push(Output::Refused(refusal, who.chars().take(WHO_CHARS_MAX).collect()));
        }
    }
}

/// Maximum number of characters of an untrusted sender name that are reported.
const WHO_CHARS_MAX: usize = 64;
