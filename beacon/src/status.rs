//! The public status of a beacon.

use super::configuration::{Configuration, Term};
use super::member::MemberId;
use super::protocol::{MemberProblem, Role};
use std::collections::BTreeMap;

/// The status of one member at one point in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeaconStatus {
    /// The member's id.
    pub id: MemberId,
    /// The member's role.
    pub role: Role,
    /// The highest term that the member has seen.
    pub term: Term,
    /// The leader's id, if the member has had recent contact with a leader.
    pub leader: Option<MemberId>,
    /// The leader's address, if known.
    pub leader_url: Option<String>,
    /// The member's current configuration.
    pub configuration: Configuration,
    /// The problem, if any, that prevents the member from voting and from becoming leader.
    pub trouble: Option<MemberProblem>,
    /// The number of rejected messages, by reason.
    pub refused: BTreeMap<String, u64>,
}
