//! Recovery from the permanent loss of a majority with `force_membership`.

use super::drill::{TIMEOUT, member};
use super::{Drill, GROUP, NODES, SPARE, Scenario, ensure, others};
use raftyard_raft::{MemberChange, Raft};
use raftyard_runtime::request::{ChangeError, Request};

/// The survivor, which may lag, must keep everything that it had, even if it loses power right after the call.
pub(super) const LOST_MAJORITY: Scenario =
    Scenario { name: "forced membership", prepare: |shape, _| shape.spares = 1, run: lost_majority };

fn lost_majority(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.settle(GROUP, &NODES)?;
    check_leader_rejects(drill)?;

    let survivor = drill.rng.index(3);
    let known = drill.applied(survivor, GROUP);
    if drill.rng.chance(50) {
        drill.isolate(survivor);
        drill.write(GROUP, 3)?;
    }
    others(survivor).into_iter().for_each(|node| drill.kill(node));
    drill.world.heal_network();
    // The writes that only the lost majority had are gone, and others will take their indexes.
    drill.allow_forks(GROUP);
    drill.acknowledged.clear();

    let newcomer = member(SPARE, 4);
    let is_forced = |raft: &Raft| raft.committed_configuration().0.is_learner(newcomer.replica);
    let confirmed = drill.retry("the membership is forced", TIMEOUT, |drill| {
        let learners = vec![newcomer];
        let result = drill.call(survivor, |reply| Request::ForceMembership { group: GROUP, learners, reply })?;
        let confirmed = matches!(result, Some(Ok(_)));
        Ok((confirmed || drill.replica(survivor, GROUP).is_some_and(is_forced)).then_some(confirmed))
    })?;
    if confirmed && drill.rng.chance(50) {
        drill.world.crash(survivor, true);
    }
    drill.write(GROUP, 1)?;
    drill.join(GROUP, newcomer)?;
    drill.write_under_faults(GROUP)?;
    drill.change(GROUP, MemberChange::Promote(newcomer.replica), |members| members.is_voter(newcomer.replica))?;
    drill.check_equal(GROUP, &[survivor, SPARE])?;

    let members = drill.replica(SPARE, GROUP).map(|raft| raft.configuration().members().len());
    ensure(members == Some(2), || format!("the group has {members:?} members after the recovery"))?;
    let applied = drill.applied(SPARE, GROUP);
    let is_complete = applied.starts_with(&known) && drill.acknowledged.iter().all(|(op, _)| applied.contains(op));
    ensure(is_complete, || "the forced group lost writes that the survivor had applied".to_owned())?;
    drill.world.coverage.record("membership forced");
    Ok(())
}

/// A leader has a majority, so it must reject the request.
fn check_leader_rejects(drill: &mut Drill) -> Result<(), String> {
    let leader = drill.leader(GROUP)?;
    match drill.call(leader, |reply| Request::ForceMembership { group: GROUP, learners: Vec::new(), reply })? {
        Some(Err(ChangeError::MajorityAvailable | ChangeError::Campaign(_))) => {
            drill.world.coverage.record("forced membership rejected");
        }
        other => return Err(format!("force_membership in a healthy group returned {other:?}")),
    }
    Ok(())
}
