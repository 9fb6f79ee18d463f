//! Helpers for requests that travel between the cores of a node: finding a request's group, and rejecting a request
//! that cannot be delivered.

use crate::mail::{
    Answer, ChangeError, CreateGroupError, ForceError, Mail, NotChanged, ProposeError, ReadError, Unavailable,
};
use raftyard_raft::GroupId;

impl Mail {
    /// The group that the request is for. `None` if it concerns no group or several.
    #[must_use]
    pub fn group(&self) -> Option<GroupId> {
        match self {
            Mail::Propose { group, .. }
            | Mail::RemoveGroup { group, .. }
            | Mail::Read { group, .. }
            | Mail::ReadStale { group, .. }
            | Mail::Entries { group, .. }
            | Mail::Follow { group, .. }
            | Mail::FirstIndex { group, .. }
            | Mail::LastPosition { group, .. }
            | Mail::TransferLeadership { group, .. }
            | Mail::ChangeMembership { group, .. }
            | Mail::ChangeMembershipIf { group, .. }
            | Mail::Campaign { group, .. }
            | Mail::Verify { group, .. }
            | Mail::ForceMembership { group, .. }
            | Mail::Compact { group, .. }
            | Mail::Export { group, .. }
            | Mail::Import { group, .. }
            | Mail::Restart { group, .. }
            | Mail::MoveGroup { group, .. }
            | Mail::ApplyStatus { group, .. }
            | Mail::Locate { group, .. }
            | Mail::StatusQueryOf { group, .. }
            | Mail::Status { group, .. } => Some(*group),
            Mail::CreateGroup { config, .. } => Some(config.group),
            Mail::JoinGroup { joining, .. } | Mail::JoinToImport { joining, .. } => Some(joining.group),
            Mail::CreateGroups { .. }
            | Mail::CheckMembers { .. }
            | Mail::Load { .. }
            | Mail::Health { .. }
            | Mail::StatusQuery { .. }
            | Mail::Core(_)
            | Mail::Spawn(_)
            | Mail::Done(_)
            | Mail::Missed { .. }
            | Mail::Met { .. }
            | Mail::Named { .. }
            | Mail::Retire { .. }
            | Mail::Drain { .. }
            | Mail::LimitSnapshots { .. }
            | Mail::Shutdown { .. } => None,
        }
    }

    /// Returns the reply for a request that could not be processed because of `why`, or `None` if no caller is waiting.
    #[must_use]
    pub fn refuse(self, why: Unavailable) -> Option<Answer> {
        let creation = || match why {
            Unavailable::Overloaded(_) => CreateGroupError::Overloaded,
            Unavailable::WalFailed => CreateGroupError::WalFailed,
            Unavailable::NoSuchGroup | Unavailable::GroupFailed | Unavailable::Stopped => CreateGroupError::Stopped,
        };
        Some(match self {
            Mail::Propose { reply, .. } => Answer::Propose(reply, Err(ProposeError::NotProposed(why.into()))),
            Mail::CreateGroup { reply, .. }
            | Mail::CheckMembers { reply, .. }
            | Mail::JoinGroup { reply, .. }
            | Mail::JoinToImport { reply, .. } => Answer::CreateGroup(reply, Err(creation())),
            Mail::CreateGroups { reply, .. } => Answer::CreateGroups(reply, Err(creation())),
            Mail::RemoveGroup { reply, .. } => Answer::RemoveGroup(reply, Err(why.into())),
            Mail::Read { reply, .. } | Mail::ReadStale { reply, .. } => {
                Answer::Read(reply, Err(ReadError::Unavailable(why)))
            }
            Mail::Entries { reply, .. } | Mail::Follow { reply, .. } => Answer::Entries(reply, Err(why.into())),
            Mail::FirstIndex { reply, .. } => Answer::FirstIndex(reply, Err(why)),
            Mail::LastPosition { reply, .. } => Answer::LastPosition(reply, Err(why)),
            Mail::TransferLeadership { reply, .. } => Answer::Transfer(reply, Err(why.into())),
            Mail::ChangeMembership { reply, .. } => Answer::Change(reply, Err(not_changed(why))),
            Mail::ChangeMembershipIf { reply, .. } => Answer::ChangeIf(reply, Err(not_changed(why).into())),
            Mail::Verify { reply, .. } => Answer::Verify(reply, Err(why.into())),
            Mail::Campaign { reply, .. } => Answer::Campaign(reply, Err(why.into())),
            Mail::ForceMembership { reply, .. } => Answer::Force(reply, Err(ForceError::Unavailable(why))),
            Mail::Compact { reply, .. } => Answer::Compact(reply, Err(why.into())),
            Mail::Export { reply, .. } => Answer::Export(reply, Err(why.into())),
            Mail::Import { reply, .. } => Answer::Import(reply, Err(why.into())),
            Mail::Restart { reply, .. } => Answer::Restart(reply, Err(why.into())),
            Mail::MoveGroup { reply, .. } => Answer::MoveGroup(reply, Err(why.into())),
            Mail::Status { reply, .. } => Answer::Status(reply, Err(why)),
            Mail::ApplyStatus { reply, .. } => Answer::ApplyStatus(reply, Err(why)),
            Mail::Locate { reply, .. } => Answer::Locate(reply, Err(why)),
            Mail::Load { reply } => Answer::Load(reply, Err(why)),
            Mail::Health { reply } => Answer::Health(reply, Err(why)),
            Mail::StatusQuery { reply, .. } | Mail::StatusQueryOf { reply, .. } => Answer::StatusQuery(reply, Err(why)),
            Mail::Shutdown { reply } => Answer::Shutdown(reply),
            Mail::Core(_)
            | Mail::Spawn(_)
            | Mail::Done(_)
            | Mail::Missed { .. }
            | Mail::Met { .. }
            | Mail::Named { .. }
            | Mail::Retire { .. }
            | Mail::Drain { .. }
            | Mail::LimitSnapshots { .. } => return None,
        })
    }
}

fn not_changed(why: Unavailable) -> ChangeError {
    ChangeError::NotChanged(NotChanged::NotProposed(why.into()))
}
