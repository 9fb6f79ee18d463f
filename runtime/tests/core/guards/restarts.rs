//! Guards in the restart of a failed group.

use super::bare_core::{BareCore, NOW};
use super::creation::group_config;
use crate::rig::{Rig, config};
use crate::snapshots::frame;
use bytes::Bytes;
use raftyard_raft::GroupId;
use raftyard_runtime::group::{Commands, Responses, RoleName, StateMachine};
use raftyard_runtime::mail::{Mail, ReadMode};
use raftyard_runtime::wire::{FrameKind, Refusal};
use std::time::Duration;

/// Creates a group with a second voter, and makes it fail by restarting the node with an unusable state machine.
fn with_failed_group() -> Rig {
    let mut rig = Rig::new(config());
    rig.create_group_with(1, &[1, 2]).expect("the group is new");
    rig.machines_claim(u64::MAX);
    rig.restart();
    assert_eq!(role(&mut rig), RoleName::Failed);
    rig.machines_claim(0);
    rig
}

fn role(rig: &mut Rig) -> RoleName {
    rig.status(1).expect("the group exists").role
}

/// Makes the peer report that it knows this node by another data directory.
fn report_other_directory(rig: &mut Rig) {
    rig.takes_dials = true;
    rig.pass(Duration::from_millis(500));
    for link in std::mem::take(&mut rig.dialled) {
        rig.bytes(link, &frame(FrameKind::Refusal, &[], |body| Refusal::Store.write(body)));
    }
}

struct PanicsOnRead;

impl StateMachine for PanicsOnRead {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {
        unreachable!("the test proposes nothing");
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        panic!("the test makes the group fail");
    }
}

/// A leader's lease may depend on a promise that the replica gave just before it failed.
#[test]
fn restarted_replica_keeps_its_promise_for_an_election_timeout_if_leases_are_enabled() {
    let mut config = config();
    config.raft.leases = true;
    let timeout = config.raft.election_timeout_min;
    let mut core = BareCore::new(config, |_: GroupId| PanicsOnRead);
    let (group, (reply, restarted)) = (GroupId(1), oneshot::channel());
    core.request(Mail::CreateGroup { config: group_config(1, &[1]), reply: oneshot::channel().0 });
    core.request(Mail::Read { group, mode: ReadMode::Index, query: Bytes::new(), reply: oneshot::channel().0 });
    core.request(Mail::Restart { group, reply });
    assert_eq!(restarted.try_recv(), Ok(Ok(())));
    let promise = core.core.replica(group).expect("the group runs").promise();
    assert!(promise >= NOW.after(timeout), "{promise:?}");
}

#[test]
fn loss_that_is_found_during_a_restart_is_not_forgotten() {
    let mut rig = with_failed_group();
    rig.hold_disk = true;
    let _restarted = rig.begin_restart(1);
    rig.settle();
    report_other_directory(&mut rig);
    rig.hold_disk = false;
    rig.settle();
    assert_eq!(role(&mut rig), RoleName::Lost);
}
