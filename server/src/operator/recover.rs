//! `raftyard cluster recover`: groups that have lost their majority continue from their most up-to-date surviving
//! replica.
//!
//! The topology group is recovered first. This ensures that the lost nodes are removed, and that all survivors reject
//! them, before any group with data is forced. An interrupted command can be run again.

use super::OperatorError;
use super::target::Target;
use crate::layout::Layout;
use crate::membership::protocol::{Change, ClusterStatus, Replica, Request};
use crate::membership::recovery::{self, Plan};
use crate::membership::topology::Id;
use crate::slots::Slots;
use crate::text::list;
use raftyard_beacon::Address;
use raftyard_terminal::stdout::print;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::{Duration, Instant};

/// How long the survivors may take to learn of the removal.
const SPREAD_MAX: Duration = Duration::from_secs(15);

/// How long the lost nodes must stay silent. A node that was started a moment ago needs time to call the survivors.
const SILENCE_MIN: Duration = Duration::from_secs(2);
/// How long the command waits for a starting node. This is longer than a node that has exited counts as starting.
const STARTING_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How far the command goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    DryRun,
    Ask,
    Confirmed,
}

/// Returns the epoch without the lost nodes, or `None` after a dry run.
pub(super) fn run(target: &mut Target, mode: Mode, timeout: Duration) -> Result<Option<u64>, OperatorError> {
    let (status, lost) = find_lost(target, timeout.min(STARTING_MAX))?;
    let silent_since = Instant::now();
    let alive = status.nodes.iter().filter(|node| !lost.contains(&node.id));
    let alive: BTreeMap<Id, Address> =
        alive.filter_map(|node| Some((node.id, node.address.clone()?.clients))).collect();
    let groups = status.layout().groups();
    let planned = plan_recovery(target, &alive, groups)?;
    if planned.is_empty() {
        return Err(OperatorError::Refused(
            "every group still has a majority, so there is nothing to recover: for a lost node, use `raftyard cluster \
             replace` or `raftyard cluster remove`"
                .into(),
        ));
    }
    print(&warning(&planned, &lost, status.layout()))?;
    if let Some(resharding) = status.resharding {
        print(&format!(
            "A resharding has moved at least the first {} slots, and will continue. A slot that has moved depends only on its \
             new group, and loses all its keys if no surviving replica has received it. Any other slot depends only on \
             its old group.\n",
            resharding.moved_slots
        ))?;
    }
    super::memory::check_recovery(target, lost.iter().copied().collect());
    match mode {
        Mode::DryRun => return Ok(None),
        Mode::Ask => confirm()?,
        Mode::Confirmed => {}
    }
    std::thread::sleep(SILENCE_MIN.saturating_sub(silent_since.elapsed()));
    check_still_lost(target, &alive, &lost)?;
    if let Some(best) = planned.get(&groups) {
        recover_group(target, &alive, groups, *best)?;
    }
    let epoch = target.ask(&Request::Change(Change::Abandon { nodes: Vec::from_iter(lost) }))?;
    let started_at = Instant::now();
    while !target.status()?.nodes.iter().all(|node| node.epoch >= Some(epoch)) {
        if started_at.elapsed() > SPREAD_MAX {
            return Err(OperatorError::Unsettled("a surviving node stopped responding: run this command again".into()));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    if !target.status()?.has_groups_of(&status) {
        return Err(OperatorError::Unsettled("a resharding has changed the groups: run this command again".into()));
    }
    let mut left = Vec::from_iter(plan_recovery(target, &alive, groups)?);
    left.retain(|(group_index, _)| *group_index < groups && planned.contains_key(group_index));
    // Groups with data come first: creating the others may fail.
    left.sort_by_key(|(_, best)| best.is_none());
    left.into_iter().try_for_each(|(group_index, best)| recover_group(target, &alive, group_index, best))?;
    Ok(Some(epoch))
}

/// Waits until no node is starting, and returns the nodes that are down.
fn find_lost(target: &mut Target, timeout: Duration) -> Result<(ClusterStatus, BTreeSet<Id>), OperatorError> {
    let started_at = Instant::now();
    loop {
        let status = target.status()?;
        match recovery::lost(&status) {
            Ok(lost) => return Ok((status, lost)),
            Err(starting) if started_at.elapsed() > timeout => return Err(unchanged(starting)),
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Asks every survivor, because a returning node may have reached only some of them.
fn check_still_lost(
    target: &mut Target,
    alive: &BTreeMap<Id, Address>,
    lost: &BTreeSet<Id>,
) -> Result<(), OperatorError> {
    for (id, address) in alive {
        let status: ClusterStatus = target.ask_node(address, &Request::Status)?;
        let silent = recovery::lost(&status).map_err(unchanged)?;
        if let Some(node) = status.nodes.iter().find(|node| lost.contains(&node.id) && !silent.contains(&node.id)) {
            return Err(unchanged(format!("node {} is not lost: node {id} is in contact with it", node.id)));
        }
    }
    Ok(())
}

fn unchanged(reason: impl Display) -> OperatorError {
    OperatorError::Refused(format!("{reason}; nothing was changed"))
}

fn plan_recovery(target: &mut Target, alive: &BTreeMap<Id, Address>, groups: usize) -> Result<Plan, OperatorError> {
    let mut replicas = Vec::new();
    for (id, address) in alive {
        let held: Vec<Replica> = target.ask_node(address, &Request::Replicas)?;
        replicas.extend(held.into_iter().map(|replica| (*id, replica)));
    }
    Ok(recovery::plan(replicas, groups))
}

fn recover_group(
    target: &mut Target,
    alive: &BTreeMap<Id, Address>,
    group_index: usize,
    best: Option<Id>,
) -> Result<(), OperatorError> {
    if let Some(node) = best {
        return target.ask_node(&alive[&node], &Request::Force { group_index });
    }
    for address in alive.values().rev() {
        if target.ask_node(address, &Request::Recreate { group_index })? {
            return Ok(());
        }
    }
    Err(OperatorError::Refused(
        "cannot recreate a group: every surviving node has lost log records in the past, and such a node is not \
         allowed to create groups; restore a backup with `raftyard restore`"
            .into(),
    ))
}

fn warning(plan: &Plan, lost: &BTreeSet<Id>, layout: Layout) -> String {
    let mut text = String::new();
    if !lost.is_empty() {
        text += &format!(
            "Nodes to be removed permanently: {}. Make sure that they never run again with their old data.\n",
            list(lost)
        );
    }
    for (has_copy, fate) in [
        (
            true,
            "will continue from their most up-to-date surviving replica. Acknowledged writes that are missing from \
             that replica will be lost",
        ),
        (false, "have no surviving replica and will start empty. All their keys will be lost"),
    ] {
        for (indexes, slots) in layout.generations() {
            let group_indexes = plan.range(indexes.clone()).filter(|(_, best)| best.is_some() == has_copy);
            let group_indexes: Vec<_> = group_indexes.map(|(group_index, _)| group_index - indexes.start).collect();
            let (ranges, new) = (slot_ranges(&group_indexes, slots), if indexes.start > 0 { "new " } else { "" });
            if !group_indexes.is_empty() {
                text += &format!("{} of {} {new}groups {fate}. Slots: {ranges}\n", group_indexes.len(), slots.groups());
            }
        }
    }
    text
}

/// Lists the slots of groups, which must be in ascending order.
pub(super) fn slot_ranges(group_indexes: &[usize], slots: Slots) -> String {
    let range = |run: &[usize]| format!("{}-{}", slots.range(run[0]).start(), slots.range(run[run.len() - 1]).end());
    list(group_indexes.chunk_by(|one, next| one + 1 == *next).map(range))
}

fn confirm() -> Result<(), OperatorError> {
    print(&"Type yes to continue: ")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    let agrees = answer.trim().eq_ignore_ascii_case("yes");
    if agrees { Ok(()) } else { Err(OperatorError::Refused("nothing was changed".to_owned())) }
}
