//! The operations of the API under overload. Each must succeed within a deadline that does not depend on the duration of the load.

use super::SMALL_GROUP;
use crate::drills::drill::{configuration, member, node_id};
use crate::drills::{Drill, NODES, ensure, others};
use crate::machine::query;
use crate::shape::PROPOSAL_TIMEOUT;
use raftyard_raft::{GroupId, MemberChange, Raft};
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::request::{CompactError, ReadMode, Reply, Request};
use std::fmt::Debug;
use std::time::Duration;

/// The group that is created and removed during the load.
const NEW_GROUP: GroupId = GroupId(50);
/// The deadline of an operation on a group that has no load.
const DEADLINE: Duration = PROPOSAL_TIMEOUT;
/// The deadline of an operation that may wait for the accepted writes of its group.
const BUSY_DEADLINE: Duration = PROPOSAL_TIMEOUT.saturating_mul(2);
/// The deadline of an election, which allows for several split votes.
const ELECTION_DEADLINE: Duration = Duration::from_secs(5);

/// Takes a new group through its whole life: creation, compaction, a new member, a change of leader and removal.
pub(super) fn group_lifecycle(drill: &mut Drill) -> Result<(), String> {
    let (group, newcomer) = (NEW_GROUP, drill.rng.index(NODES.len()));
    let initial = others(newcomer);
    for node in initial {
        within(drill, "a creation", DEADLINE, |drill| drill.create_on(node, group, &configuration(&initial, 1)))?;
    }
    wait_for_election(drill, group)?;
    within(drill, "a write to a new group", DEADLINE, |drill| drill.write(group, 3))?;
    let leader = drill.leader(group)?;
    compact(drill, leader, group, DEADLINE)?;

    let learner = member(newcomer, 4);
    within(drill, "a join", DEADLINE, |drill| drill.join(group, learner))?;
    within(drill, "adding a member that needs a snapshot", 2 * DEADLINE, |drill| {
        drill.change(group, MemberChange::AddVoterWhenCaughtUp(learner), |members| members.is_voter(learner.replica))
    })?;
    read(drill, group, DEADLINE)?;
    verify(drill, group, DEADLINE)?;
    move_to_other_core(drill, group, DEADLINE)?;
    transfer(drill, group, newcomer, DEADLINE)?;

    within(drill, "a removal", DEADLINE, |drill| drill.remove(newcomer, group))?;
    wait_for_election(drill, group)?;
    initial.into_iter().try_for_each(|node| within(drill, "a removal", DEADLINE, |drill| drill.remove(node, group)))
}

/// Runs one random operation on an overloaded group.
pub(super) fn any_on_busy_group(drill: &mut Drill, group: GroupId) -> Result<(), String> {
    let leader = drill.leader(group)?;
    match drill.rng.below(5) {
        0 => compact(drill, leader, group, BUSY_DEADLINE),
        1 => verify(drill, group, BUSY_DEADLINE),
        2 if drill.world.shape.options.cores > 1 => move_to_other_core(drill, group, BUSY_DEADLINE),
        3 => {
            // A follower that needs a snapshot cannot take over.
            transfer(drill, group, fastest_follower(drill, group, leader), BUSY_DEADLINE)
        }
        _ => read(drill, group, BUSY_DEADLINE),
    }
}

/// The other follower of an overloaded group may lag for as long as the load lasts, because the leader waits only for a majority.
fn fastest_follower(drill: &Drill, group: GroupId, leader: usize) -> usize {
    let durable = |node: &usize| drill.replica(*node, group).map(Raft::durable);
    others(leader).into_iter().max_by_key(durable).expect("a group has followers")
}

/// Restarts a node. Its peers must record its new incarnation in their logs before they accept its connections.
pub(super) fn restart_peer(drill: &mut Drill) -> Result<(), String> {
    let (node, downtime) = (drill.rng.index(NODES.len()), drill.rng.micros(10_000, 400_000));
    drill.kill(node);
    drill.advance(downtime)?;
    let last = drill.world.replicas(SMALL_GROUP).map(|(_, raft)| raft.last().index).max();
    drill.revive(node)?;
    drill.retry("a restarted node applies a new write of the small group", ELECTION_DEADLINE + DEADLINE, |drill| {
        Ok((drill.replica(node, SMALL_GROUP).map(Raft::applied) > last).then_some(()))
    })
}

pub(super) fn transfer(drill: &mut Drill, group: GroupId, to: usize, deadline: Duration) -> Result<(), String> {
    drill.retry(&format!("the leadership of group {group} is transferred"), deadline, |drill| {
        match drill.world.leader(group).map(|(node, _)| node) {
            Some(leader) if leader == to => return Ok(Some(())),
            Some(leader) => {
                drill.call(leader, |reply| Request::TransferLeadership { group, to: node_id(to), reply })?
            }
            None => None,
        };
        Ok(drill.world.leader(group).filter(|(node, _)| *node == to).map(drop))
    })
}

fn wait_for_election(drill: &mut Drill, group: GroupId) -> Result<(), String> {
    drill.retry("a small group elects a leader", ELECTION_DEADLINE, |drill| {
        let has_committed = |raft: &Raft| raft.entry_term(raft.commit()) == Some(raft.term());
        Ok(drill.world.leader(group).filter(|(_, raft)| has_committed(raft)).map(drop))
    })
}

fn compact(drill: &mut Drill, node: usize, group: GroupId, deadline: Duration) -> Result<(), String> {
    let mut index = drill.replica(node, group).map(Raft::applied).unwrap_or_default();
    within(drill, "a compaction", deadline, |drill| {
        drill.retry("a log is compacted", deadline, |drill| {
            match drill.call(node, |reply| Request::Compact { group, index, reply })? {
                Some(Ok(()) | Err(CompactError::Compacted { .. })) => return Ok(Some(())),
                Some(Err(CompactError::NotDurable { durable, .. })) => index = durable,
                other => return Err(format!("compacting group {group} returned {other:?}")),
            }
            Ok(None)
        })
    })
}

fn read(drill: &mut Drill, group: GroupId, deadline: Duration) -> Result<(), String> {
    let leader = drill.leader(group)?;
    let follower = fastest_follower(drill, group, leader);
    for (node, mode) in [(leader, ReadMode::Index), (follower, ReadMode::Follower)] {
        let what = format!("a read of group {group} by {mode:?}");
        expect_success(drill, &what, deadline, node, |reply| Request::Read { group, mode, query: query(0), reply })?;
    }
    Ok(())
}

fn verify(drill: &mut Drill, group: GroupId, deadline: Duration) -> Result<(), String> {
    let (leader, what) = (drill.leader(group)?, format!("a verification of group {group}"));
    let request = |reply| Request::Verify { group, timeout: deadline / 2, reply };
    let report = expect_success(drill, &what, deadline, leader, request)?;
    // One follower of an overloaded group may lag, because the leader waits only for a majority.
    let unverified_max = usize::from(group != NEW_GROUP);
    ensure(report.differing().count() == 0 && report.unverified().count() <= unverified_max, || {
        format!("{what} returned {report:?}")
    })
}

fn move_to_other_core(drill: &mut Drill, group: GroupId, deadline: Duration) -> Result<(), String> {
    let node = drill.rng.index(NODES.len());
    let Some(cores) = drill.world.nodes[node].core.as_ref().filter(|cores| cores.cores.len() > 1) else {
        return Ok(());
    };
    let (to, what) = (CoreId(1 - cores.core_of(group).0), format!("a move of group {group}"));
    expect_success(drill, &what, deadline, node, |reply| Request::MoveGroup { group, to, reply })
}

/// Repeats a request until it succeeds.
fn expect_success<T, E: Debug>(
    drill: &mut Drill,
    what: &str,
    deadline: Duration,
    node: usize,
    request: impl Fn(Reply<Result<T, E>>) -> Request,
) -> Result<T, String> {
    let mut errors = Vec::new();
    let result = within(drill, what, deadline, |drill| {
        drill.retry(&format!("{what} succeeds"), deadline, |drill| {
            Ok(drill.call(node, &request)?.and_then(|result| result.map_err(|error| errors.push(error)).ok()))
        })
    });
    result.map_err(|violation| format!("{violation}; the last error was {:?}", errors.last()))
}

/// Runs a step, and fails if it takes longer than `deadline`.
fn within<T>(
    drill: &mut Drill,
    what: &str,
    deadline: Duration,
    step: impl FnOnce(&mut Drill) -> Result<T, String>,
) -> Result<T, String> {
    let start = drill.world.now;
    let value = step(drill).map_err(|violation| format!("{what}: {violation}"))?;
    let time = drill.world.now.since(start);
    drill.world.log(|_| format!("drill: {what} took {time:?}"));
    ensure(time <= deadline, || format!("{what} took {time:?}, but at most {deadline:?} are allowed"))?;
    Ok(value)
}
