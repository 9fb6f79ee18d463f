//! Why a message is refused, and who needs to know.

use super::{Output, Protocol};
use std::fmt;

/// Why a message was refused. Each is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Refusal {
    /// It can't be read, or says what can't be.
    Malformed,
    /// Its sender is no configured member.
    Stranger,
    /// Its sender calls itself as this member is called.
    OwnId,
    /// Its sender has another data directory than it had.
    OtherStore,
    /// A term or version too high to go on from.
    NumberTooHigh,
    /// A term that is over.
    OldTerm,
    /// This member was not admitted yet, so it votes for nobody.
    NotAdmitted,
    /// The vote of the term is given, or the term has its leader.
    VoteGiven,
    /// The candidate's configuration is older.
    OldConfiguration,
    /// The term has another leader: members of another make may elect two.
    SecondLeader,
    /// What this member has in the leader's name is newer than what the leader says.
    Contradicted,
    /// Another member refused this leader's heartbeat.
    HeartbeatRefused,
}

impl Refusal {
    /// In normal operation these happen, too; the others want a person's attention.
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
    /// Counts a refusal, and reports it if it should not happen. `who` comes from the wire.
    pub(super) fn refuse(&mut self, refusal: Refusal, who: &str) {
        *self.refusals.entry(refusal).or_default() += 1;
        if !refusal.is_ordinary() {
            self.outputs.push(Output::Refused(refusal, who.chars().take(WHO_CHARS_MAX).collect()));
        }
    }
}

/// Of a stranger's name only so much is repeated.
const WHO_CHARS_MAX: usize = 64;
