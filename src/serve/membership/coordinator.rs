//! Changes the topology, on the node that leads its group.
//!
//! That group has the state machine of all others, so a node of level 1 can hold it. Each epoch is a key that is set once:
//! of two changes to the same epoch one fails, and is made again on top of the other.

use super::knowledge::Knowledge;
use super::protocol::{Change, Failure, Lead, Report};
use super::topology::{Id, NodeRecord, NodeState, Topology};
use super::{Membership, Phase, blocking, random};
use crate::serve::machine::answer::reply;
use crate::serve::machine::command::{Operation, encode};
use crate::serve::reply::{OK, Reply};
use raftyard::beacon::Address;
use raftyard::{GroupHandle, ReadMode};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(300);

/// Changes a topology, or says why not.
type Edit = Box<dyn FnOnce(&mut Topology) -> Result<(), String> + Send>;

/// Reads a key of slot 0 on a group's leader.
pub(super) async fn get(group: &GroupHandle, key: &str) -> Result<Reply, Failure> {
    let query = encode(Operation::Get, 0, 0, [key.as_bytes()].into_iter());
    Ok(reply(group.read(ReadMode::Index, query).await.map_err(Failure::later)?.response))
}

impl Membership {
    /// Records what the nodes say of themselves, and removes those that have left.
    pub(super) async fn coordinate(&self) {
        let mut has_written = false;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Ok((group, current)) = self.latest().await else { continue };
            // The first epoch was made before there was a group.
            if current.epoch > 0 && !has_written {
                has_written = set_once(&group, &current).await.is_ok();
            }
            let next = updated(&self.knowledge(), &current);
            if let Err(failure) = self.commit(&group, &current, next).await {
                tracing::debug!("the topology was not updated: {failure}");
            }
        }
    }

    /// Makes an operator's change. Returns the epoch that has it.
    pub(super) async fn change(&self, change: Change) -> Result<u64, Failure> {
        self.check(&change)?;
        let (group, current) = self.latest().await?;
        let mut next = updated(&self.knowledge(), &current);
        let edit: Edit = match change.clone() {
            Change::Add { address } => self.add(&next, &address, None).await?,
            Change::Replace { node, address: Some(address) } => self.add(&next, &address, Some(node)).await?,
            Change::Replace { node, address: None } => {
                next.node(node).map_err(Failure::Refused)?;
                let address = self.knowledge().addresses.get(&node).map(|ports| ports.clients.to_string());
                let address = address.ok_or_else(|| Failure::refused("specify the new node's address with --with"))?;
                self.add(&next, &address, Some(node)).await?
            }
            Change::Remove { node, replicas } => Box::new(move |next| next.remove(node, replicas)),
            Change::Drain { node, undo } => Box::new(move |next| next.drain(node, undo)),
            Change::Rebalance { replicas } => Box::new(move |next| next.rebalance(replicas)),
            Change::Abandon { nodes } => Box::new(move |next| next.abandon(&nodes)),
        };
        // Placing thousands of groups takes seconds, in which reports must be answered.
        let next = blocking(move || edit(&mut next).map(|()| next)).await.map_err(Failure::Refused)?;
        let epoch = self.commit(&group, &current, next).await?;
        tracing::info!(epoch, "changed the topology: {change:?}");
        Ok(epoch)
    }

    /// Refuses a change that could not be completed.
    fn check(&self, change: &Change) -> Result<(), Failure> {
        self.running()?;
        let knowledge = self.knowledge();
        let going = match change {
            Change::Replace { node, .. } | Change::Remove { node, .. } => std::slice::from_ref(node),
            Change::Abandon { nodes } => nodes,
            _ => &[],
        };
        let mut older = knowledge.not_upgraded();
        older.retain(|id| going.is_empty() || knowledge.is_up(*id));
        if !older.is_empty() {
            return Err(Failure::not_upgraded(&older));
        }
        if let Change::Abandon { .. } = change {
            let alive = going.iter().find(|id| knowledge.is_up(**id));
            return alive
                .map_or(Ok(()), |id| Err(Failure::Later(format!("node {id} is not lost: it is still serving"))));
        }
        match knowledge.leads().iter().filter(|lead| lead.is_none()).count() {
            0 => Ok(()),
            groups => Err(Failure::Later(format!(
                "{groups} groups have no leader; if they have permanently lost their majority, run `raftyard cluster \
                 recover`"
            ))),
        }
    }

    /// Prepares to add the empty node at an address.
    async fn add(&self, next: &Topology, address: &str, replaces: Option<Id>) -> Result<Edit, Failure> {
        let address: Address = address.parse().map_err(Failure::refused)?;
        let report = self.report_of(&mut self.client(address.clone()), None).await;
        let Report { identity, phase, topology, .. } = report.map_err(|failure| match failure {
            Failure::Unreachable(why) => {
                Failure::Later(format!("{address}: {why}; start an empty node at that address first"))
            }
            failure => Failure::Refused(format!("{address}: {failure}")),
        })?;
        let named = &identity.address.clients;
        if *named != address {
            let there = self.report_of(&mut self.client(named.clone()), None).await;
            if !there.is_ok_and(|there| there.identity.disk == identity.disk) {
                return Err(Failure::Refused(format!(
                    "the node at {address} advertises the address {named} but is not reachable there: correct its \
                     --address"
                )));
            }
        }
        let stays = |id: &Id| next.nodes.get(id).is_some_and(|node| node.state != NodeState::Leaving);
        let knowledge = self.knowledge();
        let mut there = knowledge.addresses.iter().filter(|(_, ports)| ports.clients == identity.address.clients);
        let added: Result<Edit, _> =
            if next.id_of_disk(identity.disk).is_some() && !replaces.as_ref().is_some_and(stays) {
                Ok(Box::new(|_| Ok(())))
            } else if topology.is_some() || !matches!(phase, Phase::Waiting(_)) || identity.founding.backup.is_some() {
                Err(format!(
                    "the node at {address} already has data: start a new node with an empty data directory and --join"
                ))
            } else if let Some((id, _)) = there.find(|(id, _)| stays(id) && Some(**id) != replaces) {
                Err(format!("{address} is the address of node {id}: run `raftyard cluster replace {id}`"))
            } else {
                Ok(Box::new(move |next| next.add(identity.asked, identity.record(), replaces)))
            };
        added.map_err(Failure::Refused)
    }

    /// A group that this node leads.
    pub(super) fn led(&self, place: usize) -> Result<GroupHandle, Failure> {
        let group = self.group(place)?;
        let knowledge = self.knowledge();
        let leader = knowledge.leader(place);
        match leader.and_then(|id| knowledge.addresses.get_key_value(&id)) {
            Some((id, _)) if *id == knowledge.own.node => Ok(group),
            Some((_, ports)) => Err(Failure::Redirect(ports.clients.clone())),
            None => Err(Failure::Later(format!("group {} has no leader", group.id()))),
        }
    }

    /// The group of the topology, and its last epoch.
    async fn latest(&self) -> Result<(GroupHandle, Arc<Topology>), Failure> {
        let mut topology = self.running()?.1;
        let group = self.led(topology.own_place())?;
        while let Reply::Value(json) = get(&group, &(topology.epoch + 1).to_string()).await? {
            topology = serde_json::from_slice(&json).map_err(Failure::refused)?;
            self.knowledge().adopt(&topology);
            self.publish();
        }
        Ok((group, topology))
    }

    async fn commit(&self, group: &GroupHandle, current: &Topology, mut next: Topology) -> Result<u64, Failure> {
        if next == *current {
            return Ok(current.epoch);
        }
        next.uid = if current.epoch == 0 { random() } else { current.uid };
        next.epoch += 1;
        if !set_once(group, &next).await? {
            return Err(Failure::later("the topology was changed concurrently; try again"));
        }
        self.knowledge().adopt(&Arc::new(next));
        self.publish();
        Ok(current.epoch + 1)
    }
}

/// Returns whether that epoch was free.
async fn set_once(group: &GroupHandle, topology: &Topology) -> Result<bool, Failure> {
    let (key, json) = (topology.epoch.to_string(), serde_json::to_vec(topology).expect("plain data"));
    let command = encode(Operation::SetNew, 0, 0, [key.as_bytes(), &json].into_iter());
    Ok(reply(group.propose(command).await.map_err(Failure::later)?.response) == OK)
}

/// The topology with what the nodes say of themselves now, and without those that have left.
fn updated(knowledge: &Knowledge, current: &Topology) -> Topology {
    let (mut next, leads) = (current.clone(), knowledge.leads());
    for (id, node) in &mut next.nodes {
        if let Some(report) = knowledge.report(*id) {
            let mark = report.mark.filter(|_| report.epoch() == current.epoch).or(node.mark);
            *node = NodeRecord { disk: node.disk, mark, state: node.state, ..report.identity.record() };
        }
        node.level = knowledge.level(*id).unwrap_or(node.level);
        node.address = node.address.take().or_else(|| knowledge.addresses.get(id).cloned());
    }
    for (id, _) in current.nodes.iter().filter(|(_, node)| node.state == NodeState::Leaving) {
        let is_without = |(report, lead): (&Report, &Lead)| {
            report.epoch() == current.epoch && lead.committed && lead.replica_on(*id).is_none()
        };
        if leads.iter().all(|lead| lead.is_some_and(is_without)) {
            next.retire(*id);
        }
    }
    next
}
