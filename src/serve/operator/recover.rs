//! `raftyard cluster recover`: groups that have lost their majority go on from their best replica that is left.
//!
//! The group of the topology comes first, so that the lost nodes are removed, and shut out by all survivors, before a group
//! with data is forced. If the command is cut short, it can be run again.

use super::OperatorError;
use super::target::Target;
use crate::cli::stdout::say;
use crate::serve::membership::protocol::{Change, ClusterStatus, Replica, Request};
use crate::serve::membership::topology::{Id, list};
use crate::serve::slots::Slots;
use raftyard::beacon::Address;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long the survivors may take to learn of the removal.
const SPREAD_MAX: Duration = Duration::from_secs(15);

/// The groups without a majority, each with the node of its best replica, if there is one.
type Plan = BTreeMap<usize, Option<Id>>;

/// Returns the epoch without the lost nodes.
pub(super) fn run(target: &mut Target, status: &ClusterStatus, yes: bool) -> Result<u64, OperatorError> {
    // A node that reads its logs is no lost one.
    let alive = status.nodes.iter().filter(|node| node.epoch.is_some() || node.up);
    let alive: BTreeMap<Id, Address> =
        alive.filter_map(|node| Some((node.id, node.address.clone()?.clients))).collect();
    let lost: Vec<Id> = status.nodes.iter().map(|node| node.id).filter(|id| !alive.contains_key(id)).collect();
    let groups = usize::from(status.groups);
    let planned = survey(target, &alive, groups)?;
    if planned.is_empty() {
        return Err(OperatorError::Refused(
            "every group still has a majority, so there is nothing to recover: use `cluster replace` or `cluster \
             remove`"
                .into(),
        ));
    }
    say(&warning(&planned, &lost, Slots::new(status.groups)))?;
    if !yes {
        confirm()?;
    }
    if target.status()?.nodes.iter().any(|node| node.epoch.is_some() && lost.contains(&node.id)) {
        return Err(OperatorError::Refused("a node that was down has come back; nothing was changed".into()));
    }
    if let Some(best) = planned.get(&groups) {
        revive(target, &alive, groups, *best)?;
    }
    let epoch = target.ask(&Request::Change(Change::Abandon { nodes: lost }))?;
    let began = Instant::now();
    while !target.status()?.nodes.iter().all(|node| node.epoch >= Some(epoch)) {
        if began.elapsed() > SPREAD_MAX {
            return Err(OperatorError::Unsettled("a surviving node stopped responding: run this command again".into()));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    let mut left = Vec::from_iter(survey(target, &alive, groups)?);
    left.retain(|(place, _)| *place < groups && planned.contains_key(place));
    // Groups with data come first: creating the others may fail.
    left.sort_by_key(|(_, best)| best.is_none());
    left.into_iter().try_for_each(|(place, best)| revive(target, &alive, place, best))?;
    Ok(epoch)
}

fn survey(target: &mut Target, alive: &BTreeMap<Id, Address>, groups: usize) -> Result<Plan, OperatorError> {
    let mut replicas = Vec::new();
    for (id, address) in alive {
        let held: Vec<Replica> = target.ask_node(address, &Request::Replicas)?;
        replicas.extend(held.into_iter().map(|replica| (*id, replica)));
    }
    Ok(plan(replicas, groups))
}

fn plan(replicas: Vec<(Id, Replica)>, groups: usize) -> Plan {
    let mut by_group: BTreeMap<usize, Vec<(Id, Replica)>> = (0..=groups).map(|place| (place, Vec::new())).collect();
    replicas.into_iter().for_each(|held| by_group.entry(held.1.place).or_default().push(held));
    let decide = |(place, held): (usize, Vec<(Id, Replica)>)| {
        let Some((node, best)) = held.iter().max_by_key(|(_, replica)| replica.last) else {
            return Some((place, None));
        };
        let is_left = |id: &&u64| held.iter().any(|(_, replica)| replica.id == **id);
        let has_majority = best.voters.iter().all(|voters| voters.iter().filter(is_left).count() * 2 > voters.len());
        (!has_majority).then_some((place, Some(*node)))
    };
    by_group.into_iter().filter_map(decide).collect()
}

fn revive(
    target: &mut Target,
    alive: &BTreeMap<Id, Address>,
    place: usize,
    best: Option<Id>,
) -> Result<(), OperatorError> {
    if let Some(node) = best {
        return target.ask_node(&alive[&node], &Request::Force { place });
    }
    for address in alive.values().rev() {
        if target.ask_node(address, &Request::Recreate { place })? {
            return Ok(());
        }
    }
    Err(OperatorError::Refused(
        "cannot recreate a group, because every surviving node has lost log records in the past: restore a backup"
            .into(),
    ))
}

fn warning(plan: &Plan, lost: &[Id], slots: Slots) -> String {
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
            "will continue from their most up-to-date surviving replica. Acknowledged writes that this replica lacks \
             will be lost",
        ),
        (false, "have no surviving replica and will start empty. All their keys will be lost"),
    ] {
        let places = plan.range(..usize::from(slots.groups())).filter(|(_, best)| best.is_some() == has_copy);
        let places: Vec<_> = places.map(|(place, _)| *place).collect();
        let range =
            |run: &[usize]| format!("{}-{}", slots.range(run[0]).start(), slots.range(run[run.len() - 1]).end());
        let ranges = list(places.chunk_by(|one, next| one + 1 == *next).map(range));
        if !places.is_empty() {
            text += &format!("{} of {} groups {fate}. Slots: {ranges}\n", places.len(), slots.groups());
        }
    }
    text
}

fn confirm() -> Result<(), OperatorError> {
    say(&"Type yes to continue: ")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    let agrees = answer.trim().eq_ignore_ascii_case("yes");
    if agrees { Ok(()) } else { Err(OperatorError::Refused("nothing was changed".to_owned())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_groups_without_a_majority_are_forced_and_on_their_newest_copy() {
        let held = |place, id, last, voters| (id, Replica { place, id, last, voters: vec![(1..=voters).collect()] });
        let replicas = vec![held(0, 1, (1, 1), 3), held(0, 2, (1, 1), 3), held(1, 1, (3, 5), 5), held(1, 2, (2, 9), 5)];
        assert_eq!(plan(replicas, 2), [(1, Some(1)), (2, None)].into());
    }
}
