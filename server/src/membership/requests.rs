//! Handles the command `RAFTYARD`.

use super::protocol::{Failure, Replica, Request, Verified};
use super::recovery::{self, has_state};
use super::{ServerMembership, status};
use crate::reply::Reply;
use bytes::Bytes;
use raftyard_node::errors::{ControlError, CreateGroupError};
use raftyard_node::status::GroupStatus;
use raftyard_node::status::RoleName;
use raftyard_node::{Configuration, GroupConfig, GroupHandle};
use raftyard_node::{Member, ReplicaId};
use serde::Serialize;
use std::sync::Arc;
use std::time::{Duration, Instant};

fn json(answer: impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&answer).expect("plain data")
}

/// Returns whether a replica has lost entries and has no leader. Only a rejected campaign reveals the loss. An intact
/// follower without a leader starts a pre-vote instead, as it does at every election timeout.
async fn is_restricted(group: &GroupHandle, status: &GroupStatus) -> Result<bool, Failure> {
    if status.role != RoleName::Follower || status.leader.is_some() {
        return Ok(false);
    }
    match group.campaign().await {
        Err(ControlError::Unavailable(error)) => Err(Failure::later(error)),
        result => Ok(result == Err(ControlError::Restricted)),
    }
}

impl ServerMembership {
    /// Handles `RAFTYARD`, given the arguments after the command name. Runs on any executor.
    pub(crate) async fn answer(self: &Arc<Self>, arguments: Vec<Bytes>) -> Reply {
        let Some(Ok(request)) = arguments.first().map(|request| serde_json::from_slice(request)) else {
            return Reply::error(
                "REFUSED this node does not support the request: run the command from the same release as the node",
            );
        };
        let this = Arc::clone(self);
        let answer = self.executor.spawn(async move { this.handle(request).await }).await;
        match answer.unwrap_or_else(|_| Err(Failure::later("the node is shutting down"))) {
            Ok(answer) => Reply::Value(answer.into()),
            Err(failure) => Reply::error(failure.line()),
        }
    }

    async fn handle(&self, request: Request) -> Result<Vec<u8>, Failure> {
        match request {
            Request::Report { from, known } => Ok(json(self.own_report(from, known))),
            Request::Status => {
                self.wait_for_reports().await;
                self.poll_groups().await;
                self.running()?;
                // The topology must be read under the same lock as the reports, whose indexes refer to its layout.
                let cluster_state = self.cluster_state();
                let topology = cluster_state.own.topology.as_ref().expect("a running node has a topology");
                let view = self.view();
                let mut status = status::of_cluster(&cluster_state, topology, &view, Instant::now());
                if let Some(resharding) = &mut status.resharding {
                    resharding.moved_slots = self.shown_moved_slots(&view);
                }
                Ok(json(status))
            }
            Request::Problems => self.own_problems().await.map(json),
            Request::Survey => Ok(json(self.survey().await)),
            Request::Change(change) => self.change(change, false).await.map(json),
            Request::ForcedChange(change) => self.change(change, true).await.map(json),
            Request::RecoveryForecast { lost } => self.recovery_forecast(lost).await.map(json),
            Request::Sizes => self.sizes().await.map(json),
            Request::Preview(change) => self.preview(change).await.map(json),
            Request::Replicas => self.replicas().await.map(json),
            Request::Force { group_index } => self.force(group_index).await.map(json),
            Request::Recreate { group_index } => self.recreate(group_index).await.map(json),
            Request::ExportGroup { group } => self.export_group(group).await.map(json),
            Request::Verify { group_index, timeout_seconds } => {
                self.verify(group_index, timeout_seconds).await.map(json)
            }
            Request::Read { export, offset } => self.exports.read(export, offset).await,
        }
    }

    pub(super) fn group(&self, group_index: usize) -> Result<GroupHandle, Failure> {
        let (node, topology) = self.running()?;
        let group = (group_index < topology.placement.len()).then(|| node.group(topology.layout().group(group_index)));
        group.ok_or_else(|| Failure::refused("there is no such group"))
    }

    async fn replicas(&self) -> Result<Vec<Replica>, Failure> {
        let (statuses, layout) = self.running().map(|(node, topology)| (node.statuses(), topology.layout()))?;
        let mut replicas = Vec::new();
        for status in statuses.await.map_err(Failure::later)? {
            if let Some(failure) = &status.failure.as_ref().filter(|_| status.role == RoleName::Failed) {
                return Err(Failure::Refused(format!(
                    "group {} has failed on this node: {}",
                    status.group, failure.reason
                )));
            }
            let Some(group_index) = layout.index_of(status.group).filter(|_| has_state(&status)) else { continue };
            let group = self.group(group_index)?;
            let last = group.last_position().await.map_err(Failure::later)?;
            let replica = Replica::new(group_index, status.replica, (last.term.0, last.index.0), &status.configuration);
            replicas.push(Replica { restricted: is_restricted(&group, &status).await?, ..replica });
        }
        Ok(replicas)
    }

    async fn verify(&self, group_index: usize, timeout_seconds: u64) -> Result<Verified, Failure> {
        let report =
            self.led(group_index)?.verify(Duration::from_secs(timeout_seconds)).await.map_err(Failure::later)?;
        Ok(Verified {
            index: report.index.0,
            differing: report.differing().map(|replica| replica.node.0).collect(),
            unverified: report.unverified().map(|replica| (replica.node.0, replica.outcome.to_string())).collect(),
        })
    }

    /// A starting member may have a newer replica, or complete the majority.
    fn check_none_starting(&self) -> Result<(), Failure> {
        let topology = self.running()?.1;
        self.cluster_state().check_not_starting(topology.nodes.keys().copied(), Instant::now())
    }

    async fn force(&self, group_index: usize) -> Result<(), Failure> {
        let group = self.group(group_index)?;
        self.check_none_starting()?;
        // An earlier attempt may have succeeded.
        let status = group.status().await.map_err(Failure::later)?;
        if status.leader.is_none() {
            let learners = recovery::learners(&self.cluster_state(), &status.configuration);
            group.force_membership(learners).await.map_err(Failure::later)?;
        }
        Ok(())
    }

    async fn recreate(&self, group_index: usize) -> Result<bool, Failure> {
        let group = self.group(group_index)?;
        self.check_none_starting()?;
        if let Ok(status) = group.status().await {
            if has_state(&status) || status.role == RoleName::Failed {
                return Ok(true);
            }
            let removed = self.running()?.0.remove_group_anyway(group.id());
            removed.await.map_err(Failure::later)?;
        }
        let created = self.running().map(|(node, topology)| {
            let initial_members = topology.initial.get(group_index).and_then(|nodes| nodes.iter().max().copied());
            let initial_members = initial_members.unwrap_or_else(|| topology.highest_id());
            let replica = ReplicaId(initial_members.saturating_add(2 * topology.first_replica() + 1));
            let configuration = Configuration::new(vec![Member { replica, node: node.id() }]).expect("one voter");
            node.create_group(GroupConfig { group: group.id(), configuration, preferred_leader: None })
        });
        match created?.await {
            Err(CreateGroupError::Forgetful { .. }) => Ok(false),
            created => created.map(|()| true).map_err(Failure::refused),
        }
    }
}
