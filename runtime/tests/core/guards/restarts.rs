//! Guards in the restart of a failed group.

use crate::harness::{SingleCore, config, group_config};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::group::{Commands, Responses, RoleName, StateMachine};
use raftyard_runtime::mail::{Mail, ReadMode};
use raftyard_runtime::wire::Refusal;

/// Creates a group with a second voter, and makes it fail by restarting the node with an unusable state machine.
fn with_failed_group() -> SingleCore {
    let mut sim = SingleCore::new(config());
    sim.create_group_with(1, &[1, 2]).expect("the group is new");
    sim.machines.claim_index(u64::MAX);
    sim.restart();
    assert_eq!(role(&mut sim), RoleName::Failed);
    sim.machines.claim_index(0);
    sim
}

fn role(sim: &mut SingleCore) -> RoleName {
    sim.status(1).expect("the group exists").role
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
    let (group, now) = (GroupId(1), Instant(1_000_000_000));
    let mut sim = SingleCore::with_machines(config, |_: GroupId| PanicsOnRead, now);
    sim.call(|reply| Mail::CreateGroup { config: group_config(1, &[1]), reply }).expect("the group is new");
    sim.call(|reply| Mail::Read { group, mode: ReadMode::Index, query: Bytes::new(), reply })
        .expect_err("the read panics");
    assert_eq!(sim.restart_group(1), Some(Ok(())));
    let promise = sim.core().replica(group).expect("the group runs").promise();
    assert!(promise >= now.after(timeout), "{promise:?}");
}

#[test]
fn loss_that_is_found_during_a_restart_is_not_forgotten() {
    let mut sim = with_failed_group();
    sim.hold_disk = true;
    let _restarted = sim.request_restart(1);
    sim.settle();
    sim.reject_handshakes(Refusal::Store);
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(role(&mut sim), RoleName::Lost);
}
