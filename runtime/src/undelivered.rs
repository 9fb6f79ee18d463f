//! Helpers for requests that travel between the cores of a node: finding a request's group, and rejecting a request
//! that cannot be delivered.

use crate::call::{CompletedCall, NotHandled};
use crate::request::{Answer, ControlError, CreateGroupError, ProposeError, ReadError, Request, Unavailable};
use raftyard_raft::GroupId;

impl Request {
    /// The group that the request is for. `None` if it concerns no group or several.
    #[must_use]
    pub fn group(&self) -> Option<GroupId> {
        match self {
            Request::Propose { group, .. }
            | Request::ProposeUntil { group, .. }
            | Request::Cancel { group, .. }
            | Request::RemoveGroup { group, .. }
            | Request::Read { group, .. }
            | Request::ReadStale { group, .. }
            | Request::ReadBarrier { group, .. }
            | Request::CloseGroup { group, .. }
            | Request::BindMember { group, .. }
            | Request::Entries { group, .. }
            | Request::Follow { group, .. }
            | Request::LogTail { group, .. }
            | Request::FirstIndex { group, .. }
            | Request::LastPosition { group, .. }
            | Request::Lease { group, .. }
            | Request::TransferLeadership { group, .. }
            | Request::ChangeMembership { group, .. }
            | Request::ChangeMembershipIf { group, .. }
            | Request::Campaign { group, .. }
            | Request::Verify { group, .. }
            | Request::ForceMembership { group, .. }
            | Request::Compact { group, .. }
            | Request::Export { group, .. }
            | Request::Import { group, .. }
            | Request::Restart { group, .. }
            | Request::MoveGroup { group, .. }
            | Request::ApplyStatus { group, .. }
            | Request::Presence { group, .. }
            | Request::Locate { group, .. }
            | Request::StatusQueryOf { group, .. }
            | Request::Status { group, .. } => Some(*group),
            Request::Until(_, request) => request.group(),
            Request::CreateGroup { config, .. } => Some(config.group),
            Request::AdoptGroup { config, .. } => Some(config.group),
            Request::JoinGroup { joining, .. } | Request::JoinToImport { joining, .. } => Some(joining.group),
            Request::Call(call) => call.operation.group(),
            Request::CreateGroups { .. }
            | Request::CheckMembers { .. }
            | Request::Load { .. }
            | Request::HasRemovals { .. }
            | Request::IsHandingOver { .. }
            | Request::Health { .. }
            | Request::StatusQuery { .. }
            | Request::Core(_)
            | Request::Spawn(_)
            | Request::Accept(_)
            | Request::Done(_)
            | Request::Served(_)
            | Request::Missed { .. }
            | Request::Met { .. }
            | Request::Named { .. }
            | Request::Retire { .. }
            | Request::Drain { .. }
            | Request::LimitSnapshots { .. }
            | Request::PaceSnapshots { .. }
            | Request::HurryShutdown
            | Request::Shutdown { .. } => None,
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
            Request::Until(_, request) => return request.refuse(why),
            Request::Propose { reply, .. } | Request::ProposeUntil { reply, .. } => {
                Answer::Propose(reply, Err(ProposeError::NotProposed(why.into())))
            }
            Request::CreateGroup { reply, .. }
            | Request::AdoptGroup { reply, .. }
            | Request::CheckMembers { reply, .. }
            | Request::JoinGroup { reply, .. }
            | Request::JoinToImport { reply, .. } => Answer::CreateGroup(reply, Err(creation())),
            Request::CreateGroups { reply, .. } => Answer::CreateGroups(reply, Err(creation())),
            Request::RemoveGroup { reply, .. } => Answer::RemoveGroup(reply, Err(ControlError::of_removal(why))),
            Request::Read { reply, .. } | Request::ReadStale { reply, .. } | Request::ReadBarrier { reply, .. } => {
                Answer::Read(reply, Err(ReadError::Unavailable(why)))
            }
            Request::Entries { reply, .. } | Request::Follow { reply, .. } | Request::LogTail { reply, .. } => {
                Answer::Entries(reply, Err(why.into()))
            }
            Request::FirstIndex { reply, .. } => Answer::FirstIndex(reply, Err(why)),
            Request::LastPosition { reply, .. } => Answer::LastPosition(reply, Err(why)),
            Request::Lease { reply, .. } => Answer::Lease(reply, Err(why.into())),
            Request::TransferLeadership { reply, .. } => Answer::Transfer(reply, Err(why.into())),
            Request::ChangeMembership { reply, .. }
            | Request::ChangeMembershipIf { reply, .. }
            | Request::ForceMembership { reply, .. } => Answer::Change(reply, Err(why.into())),
            Request::Verify { reply, .. } => Answer::Verify(reply, Err(why.into())),
            Request::Campaign { reply, .. } => Answer::Campaign(reply, Err(why.into())),
            Request::Compact { reply, .. } => Answer::Compact(reply, Err(why.into())),
            Request::Export { reply, .. } => Answer::Export(reply, Err(why.into())),
            Request::Import { reply, .. } => Answer::Import(reply, Err(why.into())),
            Request::CloseGroup { reply, .. } | Request::BindMember { reply, .. } | Request::Retire { reply, .. } => {
                Answer::CloseGroup(reply, Err(why))
            }
            Request::Restart { reply, .. } => Answer::Restart(reply, Err(why.into())),
            Request::MoveGroup { reply, .. } => Answer::MoveGroup(reply, Err(why.into())),
            Request::Status { reply, .. } => Answer::Status(reply, Err(why)),
            Request::ApplyStatus { reply, .. } => Answer::ApplyStatus(reply, Err(why)),
            Request::Presence { reply, .. } => Answer::Presence(reply, Err(why)),
            Request::Locate { reply, .. } => Answer::Locate(reply, Err(why)),
            Request::Load { reply } => Answer::Load(reply, Err(why)),
            Request::IsHandingOver { reply } => Answer::IsHandingOver(reply, false),
            Request::HasRemovals { reply } => Answer::HasRemovals(reply, Err(why)),
            Request::Health { reply } => Answer::Health(reply, Err(why)),
            Request::StatusQuery { reply, .. } | Request::StatusQueryOf { reply, .. } => {
                Answer::StatusQuery(reply, Err(why))
            }
            Request::Shutdown { reply } => Answer::Shutdown(reply),
            Request::Call(call) => {
                Answer::Call(Box::new(CompletedCall { caller: call.caller, result: Err(NotHandled::from(why).into()) }))
            }
            Request::Core(_)
            | Request::Spawn(_)
            | Request::Accept(_)
            | Request::Done(_)
            | Request::Served(_)
            | Request::Missed { .. }
            | Request::Met { .. }
            | Request::Named { .. }
            | Request::Drain { .. }
            | Request::LimitSnapshots { .. }
            | Request::PaceSnapshots { .. }
            | Request::HurryShutdown
            | Request::Cancel { .. } => return None,
        })
    }
}
