//! Conditional changes of members.
//!
//! The context of such a change names the configuration that it expects. When a state machine applies the change, the ledger
//! checks that it replaces exactly that configuration.

use super::{Caller, Polled, poll};
use crate::machine::conditional_context;
use crate::world::World;
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{GroupId, LogIndex, MemberChange};
use raftyard_runtime::request::{ChangeError, Changed, Request};
use raftyard_testkit::Rng;
use std::time::Duration;

/// Receives the result of a change of members of either kind.
#[derive(Debug)]
pub(crate) enum ChangeReceiver {
    Plain(oneshot::Receiver<Result<Changed, ChangeError>>),
    Conditional(oneshot::Receiver<Result<Changed, ChangeError>>),
}

impl ChangeReceiver {
    /// Builds the request for a change, which is conditional if `expected` is given.
    pub(crate) fn request(group: GroupId, changes: Vec<MemberChange>, expected: Option<LogIndex>) -> (Request, Self) {
        let Some(expected) = expected else {
            let (reply, receiver) = oneshot::channel();
            let context = Bytes::from_static(b"operator");
            return (Request::ChangeMembership { group, changes, context, reply }, ChangeReceiver::Plain(receiver));
        };
        let (reply, receiver) = oneshot::channel();
        let context = conditional_context(expected);
        (
            Request::ChangeMembershipIf { group, expected, changes, context, reply },
            ChangeReceiver::Conditional(receiver),
        )
    }

    pub(crate) fn try_recv(&self) -> Result<Result<Changed, ChangeError>, oneshot::TryRecvError> {
        match self {
            ChangeReceiver::Plain(receiver) | ChangeReceiver::Conditional(receiver) => receiver.try_recv(),
        }
    }
}

/// Requests changes that expect a configuration which a committed one has replaced. None of them may succeed.
#[derive(Default)]
pub(super) struct OutdatedChanger(Option<(GroupId, oneshot::Receiver<Result<Changed, ChangeError>>)>);

impl Caller for OutdatedChanger {
    fn act(&mut self, world: &mut World, rng: &mut Rng) -> Duration {
        if self.0.is_none()
            && let Some(group) = world.operator.any_group(rng)
            && let Some((node, leader)) = world.leader(group)
            && let committed @ 1.. = leader.committed_configuration().1.0
        {
            let expected = LogIndex(if rng.chance(50) { 0 } else { committed - 1 });
            let changes = vec![MemberChange::PreferLeader(leader.replica())];
            let (reply, receiver) = oneshot::channel();
            let context = conditional_context(expected);
            world.request(node, Request::ChangeMembershipIf { group, expected, changes, context, reply });
            self.0 = Some((group, receiver));
        }
        rng.micros(20_000, 400_000)
    }

    fn collect(&mut self, world: &mut World) -> Result<(), String> {
        let Some((group, receiver)) = &self.0 else { return Ok(()) };
        match poll(receiver) {
            Polled::Pending => return Ok(()),
            Polled::Ready(Ok(Changed { index })) => {
                return Err(format!("group {group}: a change that expected outdated members was made at {index}"));
            }
            Polled::Ready(Err(ChangeError::Outdated { .. })) => world.coverage.record("outdated change rejected"),
            Polled::Ready(Err(_)) | Polled::Dropped => {}
        }
        self.0 = None;
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        self.0.as_ref().map(|(group, _)| format!("a conditional change of group {group}"))
    }
}
