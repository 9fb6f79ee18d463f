//! Changes the topology. The coordinator runs on the leader of the topology group.
//!
//! That group uses the same state machine as all other groups. Each epoch is
//! stored in a key that can be set only once. If two changes compete for an epoch, one fails and is retried on top of
//! the other.

use super::capacity::{self, Forecast};
use super::changes::{self, updated};
use super::client::{Access, Client};
use super::protocol::{Change, Failure, Preview, Report};
use super::topology::{Id, Topology};
use super::{ServerMembership, blocking, random, resharding};
use crate::machine::command::{Operation, encode};
use crate::reply::answer::reply;
use crate::reply::{OK, Reply};
use raftyard_beacon::Address;
use raftyard_node::{GroupHandle, ReadMode};
use std::sync::Arc;
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "raftyard::serve::membership::coordinator";

const INTERVAL: Duration = Duration::from_millis(300);

/// Reads a key of slot 0 on a group's leader.
pub(super) async fn get(group: &GroupHandle, key: &str) -> Result<Reply, Failure> {
    let query = encode(Operation::Get, 0, 0, [key.as_bytes()].into_iter());
    Ok(reply(group.read(ReadMode::Index, query).await.map_err(Failure::later)?.response))
}

impl ServerMembership {
    /// Records the nodes' latest reports in the topology, removes the nodes that have finished leaving, and advances a
    /// resharding.
    pub(super) async fn coordinate(&self) {
        let mut has_written = false;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let Ok((group, current)) = self.latest().await else { continue };
            // The first epoch was created before the topology group existed.
            if current.epoch > 0 && !has_written {
                has_written = set_once(&group, &current).await.is_ok();
            }
            let mut next = updated(&self.cluster_state(), &current);
            resharding::advance(&self.cluster_state(), &mut next);
            if let Err(failure) = self.commit(&group, &current, next).await {
                tracing::debug!(target: LOG_TARGET, "the topology was not updated: {failure}");
            }
        }
    }

    /// Makes an operator's change. Returns the epoch that contains the change.
    pub(super) async fn change(&self, change: Change, is_forced: bool) -> Result<u64, Failure> {
        let (group, current, next, forecast) = self.prepare(&change).await?;
        if let Some(rejection) = forecast.rejection().filter(|_| !is_forced) {
            return Err(Failure::Refused(rejection));
        }
        let epoch = self.commit(&group, &current, next).await?;
        tracing::info!(target: LOG_TARGET, epoch, "changed the topology: {change:?}");
        Ok(epoch)
    }

    /// Checks an operator's change and describes its result, without making it.
    pub(super) async fn preview(&self, change: Change) -> Result<Preview, Failure> {
        let (_, current, mut next, forecast) = self.prepare(&change).await?;
        if matches!(change, Change::Reshard { .. }) {
            resharding::finish(&mut next);
        }
        Ok(changes::preview(&self.cluster_state(), &current, &next, forecast))
    }

    /// Predicts the survivors' memory from this node's topology, because the topology group may have no leader.
    pub(super) async fn recovery_forecast(&self, lost: Vec<Id>) -> Result<Forecast, Failure> {
        let topology = Topology::clone(&self.running()?.1);
        Ok(self.plan(topology, Change::Abandon { nodes: lost }, None).await?.1)
    }

    /// Returns the topology group, its latest epoch, the topology with the change applied, and the memory that it needs.
    async fn prepare(&self, change: &Change) -> Result<(GroupHandle, Arc<Topology>, Topology, Forecast), Failure> {
        self.running()?;
        changes::check(&self.cluster_state(), change, Instant::now())?;
        let (group, current) = self.latest().await?;
        // A new leader may only now have learned the latest epoch, and the nodes that it adds.
        changes::check(&self.cluster_state(), change, Instant::now())?;
        let mut next = updated(&self.cluster_state(), &current);
        let joining = match change {
            Change::Add { address } | Change::Replace { address: Some(address), .. } => {
                let address = address.parse().map_err(Failure::refused)?;
                Some(self.report_of_joining(&address, self.access_to_joining()).await?)
            }
            Change::Replace { node, address: None } => {
                next.node(*node).map_err(Failure::Refused)?;
                let address = self.cluster_state().addresses.get(node).map(|ports| ports.clients.clone());
                let address = address.ok_or_else(|| Failure::refused("specify the new node's address with --with"))?;
                Some(self.report_of_joining(&address, self.access_to_peer(&address)).await?)
            }
            _ => None,
        };
        let (next, forecast) = self.plan(next, change.clone(), joining).await?;
        Ok((group, current, next, forecast))
    }

    async fn plan(
        &self,
        mut next: Topology,
        change: Change,
        joining: Option<Report>,
    ) -> Result<(Topology, Forecast), Failure> {
        let mut census = self.census(&next).await?;
        census.joining_limit = joining.as_ref().map(Report::memory_limit);
        let edit = changes::edit(&self.cluster_state(), &next, change.clone(), joining).map_err(Failure::Refused)?;
        // Placing thousands of groups takes seconds, and the node must keep serving report requests during that time.
        let plan = move || capacity::plan(&mut next, &change, edit, &census).map(|forecast| (next, forecast));
        blocking(plan).await.map_err(Failure::Refused)
    }

    /// Asks a node that is to be added for its report, and checks that it is reachable at the address it advertises.
    async fn report_of_joining(&self, address: &Address, access: Access) -> Result<Report, Failure> {
        let report = self.report_of(&mut Client::new(address.clone(), access.clone()), None).await;
        let report = report.map_err(|failure| match failure {
            Failure::Unreachable(why) => {
                Failure::Later(format!("{address}: {why}; start an empty node at that address first"))
            }
            failure => Failure::Refused(format!("{address}: {failure}")),
        })?;
        let named = &report.identity.address.clients;
        if named != address {
            let there = self.report_of(&mut Client::new(named.clone(), access), None).await;
            if !there.is_ok_and(|there| there.identity.disk == report.identity.disk) {
                return Err(Failure::Refused(format!(
                    "the node at {address} advertises the address {named} but is not reachable at the advertised \
                     address: correct the node's --address"
                )));
            }
        }
        Ok(report)
    }

    /// Returns the handle of a group, or fails if this node does not lead the group.
    pub(super) fn led(&self, group_index: usize) -> Result<GroupHandle, Failure> {
        let group = self.group(group_index)?;
        let cluster_state = self.cluster_state();
        let leader = cluster_state.leader(group_index);
        match leader.and_then(|id| cluster_state.addresses.get_key_value(&id)) {
            Some((id, _)) if *id == cluster_state.own.node => Ok(group),
            Some((_, ports)) => Err(Failure::Redirect(ports.clients.clone())),
            None => Err(Failure::Later(format!("group {} has no leader", group.id()))),
        }
    }

    /// Returns the topology group and its latest epoch.
    async fn latest(&self) -> Result<(GroupHandle, Arc<Topology>), Failure> {
        let mut topology = self.running()?.1;
        let group = self.led(topology.topology_group_index())?;
        while let Reply::Value(json) = get(&group, &(topology.epoch + 1).to_string()).await? {
            topology = serde_json::from_slice(&json).map_err(Failure::refused)?;
            self.cluster_state().adopt(&topology);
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
        self.cluster_state().adopt(&Arc::new(next));
        self.publish();
        Ok(current.epoch + 1)
    }
}

/// Stores a topology under its epoch. Returns false if that epoch already exists.
async fn set_once(group: &GroupHandle, topology: &Topology) -> Result<bool, Failure> {
    let (key, json) = (topology.epoch.to_string(), serde_json::to_vec(topology).expect("plain data"));
    let command = encode(Operation::SetNew, 0, 0, [key.as_bytes(), &json].into_iter());
    Ok(reply(group.propose(command).await.map_err(Failure::later)?.response) == OK)
}
