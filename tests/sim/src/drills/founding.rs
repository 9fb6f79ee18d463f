//! Creating and joining a group without replica ids.

use super::drill::{TIMEOUT, member, node_id};
use super::{Drill, GROUP, NODES, SPARE, Scenario, ensure, others};
use asyncband::oneshot;
use raftyard_raft::{MemberChange, Raft};
use raftyard_runtime::founding::{CreateOrJoinError, create_or_join};

/// Two founders create a group, a newcomer joins before or after it is added, the third founder calls at any time, and a removed
/// node returns. All make the same call under faults. A node that is cut off must create nothing, and every other node must end up
/// with the replica that the group expects.
pub(super) const WITHOUT_IDS: Scenario =
    Scenario { name: "create or join", prepare: |shape, _| shape.spares = 1, run: without_ids };

/// Two of three members start without their disks while the third is away, and make the call. They must not create a
/// second group, not even after the third has returned. With their disks back, the group has every acknowledged write.
pub(super) const EMPTIED_MAJORITY: Scenario =
    Scenario { name: "emptied majority", prepare: |_, _| (), run: emptied_majority };

const ALL: [usize; 4] = [0, 1, 2, SPARE];

fn call(drill: &mut Drill, node: usize, nodes: &[usize]) -> oneshot::Receiver<Result<(), CreateOrJoinError>> {
    let (reply, receiver) = oneshot::channel();
    let mut ids: Vec<_> = nodes.iter().copied().map(node_id).collect();
    ids.rotate_left(drill.rng.index(nodes.len()));
    if let Some(cores) = &drill.world.nodes[node].core {
        create_or_join(cores.mailboxes(), node_id(node), GROUP, ids, None, reply);
        drill.world.turn_soon(node);
    }
    receiver
}

/// Repeats the call until it succeeds. A fault may strike during each attempt.
fn host(drill: &mut Drill, node: usize, nodes: &[usize]) -> Result<(), String> {
    drill.retry("a node has a replica", TIMEOUT, |drill| {
        let result = call(drill, node, nodes);
        let delay = drill.rng.micros(10, 2_000);
        drill.advance(delay)?;
        let incarnation = drill.world.nodes[node].incarnation;
        if drill.world.nodes.iter().all(|node| node.core.is_some()) {
            drill.disturb(GROUP);
        }
        match drill.receive(&result)? {
            Some(Err(error)) if !error.is_retryable() && drill.world.is_running(node, incarnation) => {
                Err(format!("node {} gets no replica: {error}", node + 1))
            }
            result => Ok(result.and_then(Result::ok)),
        }
    })
}

fn check_silence(drill: &mut Drill, node: usize, nodes: &[usize]) -> Result<(), String> {
    drill.revive(node)?;
    drill.isolate(node);
    let result = call(drill, node, nodes);
    let result = drill.receive(&result)?;
    drill.world.heal_network();
    let is_undecided = matches!(result, Some(Err(CreateOrJoinError::Undecided { .. })));
    ensure(is_undecided, || format!("node {} is cut off, but its call returned {result:?}", node + 1))
}

/// Adds a voter whose vote the change may need. Its node calls before or after that, and again after any restart.
fn add(drill: &mut Drill, node: usize, replica: u64) -> Result<(), String> {
    let new = member(node, replica);
    check_silence(drill, node, &ALL)?;
    if drill.rng.chance(50) {
        host(drill, node, &ALL)?;
        if drill.replica(node, GROUP).is_some_and(|raft| raft.replica() != new.replica) {
            drill.world.coverage.record("provisional id replaced");
        }
    } else {
        drill
            .change(GROUP, MemberChange::AddVoterWhenCaughtUp(new), |members| members.member_on(new.node).is_some())?;
        host(drill, node, &ALL)?;
    }
    drill.revive(node)?;
    let repeated = call(drill, node, &ALL);
    drill.receive(&repeated)?;
    drill.change(GROUP, MemberChange::AddVoter(new), |members| {
        members.member_on(new.node).is_some_and(|member| members.is_voter(member.replica))
    })
}

fn without_ids(drill: &mut Drill) -> Result<(), String> {
    let late = drill.rng.index(3);
    check_silence(drill, late, &NODES)?;
    if drill.rng.chance(50) {
        others(late).into_iter().for_each(|node| drop(call(drill, node, &NODES)));
    }

    // Only the first founder needs a reply from every node.
    let [first, second] = others(late);
    host(drill, first, &NODES)?;
    if drill.rng.chance(50) {
        drill.isolate(late);
    }
    host(drill, second, &NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.world.heal_network();
    if drill.rng.chance(50) {
        host(drill, late, &NODES)?;
    }
    let replica = 4 + drill.rng.below(3);
    add(drill, SPARE, replica)?;
    drill.write_under_faults(GROUP)?;
    host(drill, late, &NODES)?;
    drill.check_converged(GROUP, &ALL)?;

    let node = drill.rng.index(ALL.len());
    let old = drill.replica(node, GROUP).map(Raft::replica).ok_or("a member has no replica")?;
    ensure(node == SPARE || old.0 == node_id(node).0, || format!("founder {} has the replica id {old}", node + 1))?;
    drill.change(GROUP, MemberChange::Remove(old), |members| members.node_of(old).is_none())?;
    drill.remove(node, GROUP)?;
    drill.world.checks.removed(node, GROUP, old);
    add(drill, node, 20)?;
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &ALL)
}

fn emptied_majority(drill: &mut Drill) -> Result<(), String> {
    NODES.into_iter().try_for_each(|node| host(drill, node, &NODES))?;
    drill.write_under_faults(GROUP)?;
    drill.settle(GROUP, &NODES)?;

    let intact = drill.rng.index(3);
    let emptied = others(intact);
    drill.wait_until("the intact node has recorded the others", |drill| {
        emptied.iter().all(|node| drill.world.nodes[*node].known_by.contains(&intact))
    })?;
    if drill.rng.chance(50) {
        drill.kill(intact)
    } else {
        drill.isolate(intact)
    }

    let volumes = emptied.map(|node| {
        drill.kill(node);

        let node = &mut drill.world.nodes[node];
        let volume = (node.disk.copy(), node.machines.copy(), node.store);
        node.lose_disk(&drill.world.shape, &mut drill.rng);
        volume
    });
    emptied.into_iter().try_for_each(|node| drill.revive(node))?;
    check_nothing_is_created(drill, emptied)?;

    drill.world.heal_network();
    drill.revive(intact)?;
    check_nothing_is_created(drill, emptied)?;

    emptied.into_iter().for_each(|node| drill.kill(node));
    for (node, volume) in emptied.into_iter().zip(volumes) {
        let restored = &mut drill.world.nodes[node];
        (restored.disk, restored.machines, restored.store) = volume;
        restored.lost = false;
    }

    // Until it has seen the original disks, the intact node reports the rejection of the empty ones.
    drill.world.nodes[intact].corrupted = true;
    emptied.into_iter().try_for_each(|node| drill.revive(node))?;
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &NODES)
}

fn check_nothing_is_created(drill: &mut Drill, emptied: [usize; 2]) -> Result<(), String> {
    for node in emptied.repeat(2) {
        let result = call(drill, node, &NODES);
        let result = drill.receive(&result)?;
        ensure(matches!(result, Some(Err(_))), || format!("node {} is empty, but gets {result:?}", node + 1))?;
    }
    Ok(())
}
