//! Collects this node's evidence about its own health and that of its peers, and hands over its leaders when it should
//! not lead.

mod outdated;
mod pace;
mod throttle;

use super::client::CatalogClient;
use super::faults::ReplicaFaults;
use super::integrity::Auditor;
use super::messages::Message;
use super::space::SpaceGuard;
use super::view::Placement;
use crate::codec::encode;
use crate::context::NodeContext;
use crate::controller::lag::{Behind, LagSample};
use crate::erased::OrderBy;
use crate::erased::concurrent::join_all;
use crate::local::{BlockingStore, LocalGroups, Storage};
use crate::lock::lock;
use crate::partition::Phase;
use crate::range::KeyRange;
use crate::router::{Network, NodeViews};
use crate::vitals::{Memory, NodeCondition, Pace, Progress, Vitals};
use futures_util::future::join5;
use outdated::{excess_bytes, listed_bytes};
use pace::PaceMeter;
use raftyard_node::errors::{CallError, NotHandled};
use raftyard_node::health::{Health, PeerHealth};
use raftyard_node::status::{GroupStatus, PeerStatus, RoleName};
use raftyard_node::{GroupId, Node, NodeId};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use throttle::{review_pace, total};

/// The number of poll intervals between two queries of the node's health. A query visits every group, so each group
/// adds a pause.
const HEALTH_INTERVALS: u32 = 4;
const HEALTH_PAUSE_PER_GROUP: Duration = Duration::from_micros(200);
/// Maximum number of broken replicas that one poll names.
const BROKEN_MAX: usize = 64;
/// Maximum number of advancing replicas, and of replicas without data, that one poll names. Learners come first.
const PROGRESS_MAX: usize = 128;
/// Maximum number of leaders that one query of the health hands over.
const HANDOVERS_MAX: usize = 1024;
/// The number of poll intervals for which the verdicts of an earlier leader are passed on.
const VERDICTS_KEPT_FOR: u32 = 80;
/// An idle store gets this many writes per `down_after`, so that its failure is noticed.
const PROBES_PER_DOWN_AFTER: u32 = 4;
/// The number of poll intervals between two searches for outdated data.
const OUTDATED_INTERVALS: u32 = 40;

pub(super) struct Watchdog {
    context: NodeContext,
    node: Arc<Node>,
    network: Arc<Network>,
    local: LocalGroups,
    storage: Storage,
    catalog: Arc<CatalogClient>,
    auditor: Arc<Auditor>,
    faults: Arc<ReplicaFaults>,
    space: Arc<SpaceGuard>,
    slow_after: Duration,
    observations: Mutex<Observations>,
}

/// What the last queries have found.
#[derive(Debug, Default)]
struct Observations {
    followers: u64,
    behind: Vec<(NodeId, u64)>,
    unresponsive: Vec<(NodeId, GroupId)>,
    log_error: Option<String>,
    /// Only the lists of replicas and nodes are set.
    progress: Progress,
    pace: Pace,
    outdated_bytes: u64,
}

/// Pings the nodes that this node doubts or cannot reach.
pub(super) async fn ping_doubted_nodes(network: &Network) {
    let interval = network.context().poll_interval();
    let timeout = network.context().call_timeout();
    let small = encode(&Message::Ping);
    let large = Message::encode_large_ping();

    loop {
        network.context().sleep(interval).await;

        let ping = async |(node, is_large): (NodeId, bool)| {
            let data = if is_large { &large } else { &small };
            let result = match network.begin_call(timeout, node, data.clone()).await {
                Err(CallError::NotHandled(NotHandled::TooLarge { bytes_max, .. })) => {
                    network.begin_call(timeout, node, data.slice(..bytes_max.min(data.len()))).await
                }
                result => result,
            };
            network.reach().note_ping(node, &result);
        };
        let due = network.reach().take_due().into_iter().filter(|(node, _)| *node != network.context().node_id());
        join_all(due.map(ping)).await;
    }
}

impl Watchdog {
    pub(super) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        auditor: &Arc<Auditor>,
        faults: &Arc<ReplicaFaults>,
        space: &Arc<SpaceGuard>,
        slow_after: Duration,
    ) -> Watchdog {
        Watchdog {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            network: Arc::clone(&views.network),
            local: views.local.clone(),
            storage: views.storage.clone(),
            catalog: Arc::clone(catalog),
            auditor: Arc::clone(auditor),
            faults: Arc::clone(faults),
            space: Arc::clone(space),
            slow_after,
            observations: Mutex::default(),
        }
    }

    pub(super) async fn run(&self) {
        join5(
            self.watch_groups(),
            self.watch_store(),
            self.watch_outdated_data(),
            self.update_gauge(),
            self.watch_leadership(),
        )
        .await;
    }

    /// The evidence that each poll carries.
    pub(super) fn vitals(&self) -> Vitals {
        let (storage, error) = self.storage_condition();
        let progress = self.progress();
        let Observations { followers, behind, unresponsive, pace, outdated_bytes, .. } = &*lock(&self.observations);

        let view = self.catalog.view();
        let age = view.complete_at.map_or(Duration::MAX, |at| self.context.now().saturating_sub(at));
        let is_recent = age < self.context.poll_interval() * VERDICTS_KEPT_FOR;
        let was_judged_slow = is_recent && view.verdicts.slow.contains(&self.context.node_id());

        Vitals {
            storage,
            error,
            space: self.space.measured(),
            followers: *followers,
            unreachable: self.network.reach().unreachable(),
            behind: behind.clone(),
            unresponsive: unresponsive.clone(),
            broken: self.faults.broken(BROKEN_MAX),
            remembered: if is_recent { view.verdicts.memory.clone() } else { Memory::default() },
            progress,
            pace: Some(Pace { was_judged_slow, ..pace.clone() }),
            outdated_bytes: *outdated_bytes,
        }
    }

    fn progress(&self) -> Progress {
        let Progress { behind, advancing, filling, .. } = lock(&self.observations).progress.clone();
        Progress { behind, advancing, filling, ..self.storage.monitor().progress() }
    }

    fn storage_condition(&self) -> (NodeCondition, String) {
        match lock(&self.observations).log_error.clone() {
            Some(error) => (NodeCondition::Failing, error),
            None => self.storage.monitor().condition(self.context.poll_interval()),
        }
    }

    async fn watch_groups(&self) {
        let context = &self.context;
        let mut groups = 0;
        let mut broken_for = 0;
        let mut lags = LagSample::default();
        let mut meter = PaceMeter::new(self.slow_after);

        loop {
            let pause = context.poll_interval() * HEALTH_INTERVALS + HEALTH_PAUSE_PER_GROUP * groups;
            context.sleep(pause).await;
            let Ok(Health { groups: counts, peers, cores, .. }) = self.node.health().await else { continue };
            review_pace(&self.catalog, &self.node, &self.local, &self.storage, &cores);

            let works = self.storage.monitor().condition(context.poll_interval()).0.is_working();
            broken_for = if works { 0 } else { broken_for + 1 };
            if broken_for > 1 && counts.led > 0 {
                self.hand_over_remaining_leaders(broken_for).await;
            }

            let doubted = peers.iter().filter(|peer| !peer.connected || peer.replicas_down > 0);
            self.network.reach().doubt_links(doubted.map(|peer| peer.node));

            let is_partly_down = peers.iter().any(|peer| peer.replicas_down > 0 && self.is_running(peer.node));
            let unhealthy = match is_partly_down {
                true => self.node.unhealthy_groups().await.unwrap_or_default(),
                false => Vec::new(),
            };

            // A node deletes its replica of a merge's source as soon as it has applied the merge.
            let (sources, others): (Vec<_>, _) = unhealthy.into_iter().partition(|status| self.is_source(status.group));
            let unresponsive = self.unresponsive_voters(&others);

            let mut excused: Vec<&PeerStatus> = sources.iter().flat_map(|status| &status.peers).collect();
            for status in &others {
                excused.extend(unlisted_learners(status, &self.catalog.view().placement(status.group)));
            }
            let behind = peers.iter().map(|peer| (peer.node, replicas_behind(peer, &excused)));

            let trailing = self.node.trailing_groups().await.unwrap_or_default();
            let earlier = std::mem::replace(&mut lags, LagSample::new(context.node_id(), &trailing));
            self.note_largest_partition();

            let log_writes = total(cores.iter().map(|core| &core.disk.writes));
            meter.add_sample(context.now(), self.storage.monitor().totals(), log_writes, &lags, &earlier);
            self.network.reach().set_behind(lags.followers_behind(&earlier).any(|(node, _)| node == context.node_id()));

            let mut observations = lock(&self.observations);
            observations.pace = meter.pace(&trailing);
            observations.progress = progress_of_replicas(lags.behind(&earlier).collect(), &trailing);
            observations.unresponsive = unresponsive;
            observations.followers = counts.followed + counts.leaderless + counts.failed;
            observations.behind = behind.filter(|(_, count)| *count > 0).collect();
            observations.log_error = cores.into_iter().find_map(|core| {
                core.disk.failure.or(core.disk.full.then(|| "the disk of its log is full".to_owned()))
            });
            groups = u32::try_from(observations.followers + counts.led).unwrap_or(u32::MAX);
        }
    }

    /// Only a long call needs this size, so an idle node does not visit the catalog's entries.
    fn note_largest_partition(&self) {
        let monitor = self.storage.monitor();

        if monitor.progress().is_busy {
            let largest = self.catalog.view().entries.values().filter_map(|entry| Some(entry.usage?.bytes)).max();
            monitor.set_largest_partition(largest.unwrap_or(0));
        }
    }

    /// Draining does not move a leader to another draining node. Such a node is still the better leader if this node's
    /// store does not work, because this node could not replace its own replica. Each `round` tries the next voter.
    async fn hand_over_remaining_leaders(&self, round: usize) {
        let troubled: Vec<NodeId> =
            self.catalog.view().verdicts.memory.troubled.iter().map(|(node, _)| *node).collect();
        let statuses = self.node.statuses().await.unwrap_or_default();

        let handovers = statuses.iter().filter(|status| status.role == RoleName::Leader).filter_map(|status| {
            let mut successors = status.peers.iter().filter(|peer| {
                peer.is_healthy() && status.configuration.is_voter(peer.replica) && !troubled.contains(&peer.node)
            });
            let turn = round.checked_rem(successors.clone().count())?;
            Some((status.group, successors.nth(turn)?.node))
        });

        for (group, successor) in handovers.take(HANDOVERS_MAX) {
            drop(self.node.group(group).transfer_leadership(successor));
        }
    }

    /// Whether a node replies to this node, or at least polls the catalog.
    fn is_running(&self, node: NodeId) -> bool {
        !self.network.reach().is_unreachable(node) || self.catalog.view().alive.contains(&node)
    }

    /// Whether a merge has frozen or absorbed a partition.
    fn is_source(&self, group: GroupId) -> bool {
        let hosted = self.local.hosted(group);
        hosted.is_some_and(|hosted| matches!(hosted.record.phase, Phase::Frozen(_) | Phase::Merged))
    }

    fn unresponsive_voters(&self, statuses: &[GroupStatus]) -> Vec<(NodeId, GroupId)> {
        let down_after = self.catalog.settings().down_after;
        let mut found = Vec::new();

        for status in statuses {
            let silent = status.peers.iter().filter(|peer| peer.down_for >= Some(down_after));
            let voters =
                silent.filter(|peer| status.configuration.is_voter(peer.replica) && self.is_running(peer.node));
            found.extend(voters.map(|peer| (peer.node, status.group)));
        }

        found.sort_unstable();
        found.truncate(BROKEN_MAX);
        found
    }

    /// Writes to a store that is idle or failing. Its condition would otherwise never change.
    async fn watch_store(&self) {
        let context = &self.context;

        loop {
            if self.storage.monitor().needs_probe(self.catalog.settings().down_after / PROBES_PER_DOWN_AFTER)
                && self.catalog.view().head.is_some()
            {
                let _ = self.storage.unblock(BlockingStore::probe).await;
            }

            context.sleep(context.poll_interval() * 2).await;
        }
    }

    async fn watch_outdated_data(&self) {
        loop {
            self.context.sleep(self.context.poll_interval() * OUTDATED_INTERVALS).await;

            let bytes = self.measure_outdated_data().await.unwrap_or(0);
            lock(&self.observations).outdated_bytes = bytes;
        }
    }

    /// Returns `None` unless a lack of space may have stopped this node's replicas, and all sizes are known.
    async fn measure_outdated_data(&self) -> Option<u64> {
        let own = self.context.node_id();
        let is_low = self.space.measured().is_some_and(|space| space.is_low());
        let is_troubled = self.catalog.view().is_troubled(own);
        let rejects_snapshots = self.storage_condition().0 == NodeCondition::Full;
        let has_stopped = is_troubled || !self.faults.broken(1).is_empty();
        if !(rejects_snapshots || (is_low && has_stopped)) {
            return None;
        }

        let listed = listed_bytes(&self.catalog.view().entries, own)?;
        let ranges: Vec<KeyRange> =
            self.local.table().owners().map(|row| row.record.descriptor.range.clone()).collect();

        let measure = move |blocking: &BlockingStore| -> io::Result<u64> {
            let mut stored = 0_u64;
            for range in &ranges {
                stored = stored.saturating_add(blocking.monitor().time_bulk(|| blocking.store().measure(range))?.bytes);
            }
            Ok(stored)
        };
        let stored = self.storage.unblock(measure).await.ok()?;
        Some(excess_bytes(stored, listed))
    }

    /// Notifies the cores that the store is busy, so that their snapshot transfers wait for it.
    async fn update_gauge(&self) {
        let monitor = self.storage.monitor();

        loop {
            // One job can take long although each of its chunks is quick.
            let Progress { is_busy, is_copying, .. } = monitor.progress();
            monitor.gauge().set_busy(is_busy || is_copying);

            self.context.sleep(self.context.poll_interval()).await;
        }
    }

    /// The node changes its flag only when its own reasons change, so it does not keep overwriting the application's
    /// choice.
    async fn watch_leadership(&self) {
        let context = &self.context;
        let own = context.node_id();
        let mut is_draining = false;

        loop {
            let is_unwanted = self.catalog.view().should_drain(own);
            let is_down = self.catalog.view().is_down(own);
            let is_urgent = is_down
                || self.auditor.needs_draining()
                || self.catalog.manifest().is_some_and(|manifest| manifest.controls.maintenance.contains(&own))
                || !self.storage_condition().0.is_working();

            let should_drain = is_unwanted || is_urgent;
            self.storage.monitor().gauge().set_drains_patiently(is_unwanted && !is_urgent);

            if std::mem::replace(&mut is_draining, should_drain) != should_drain {
                self.node.set_draining_for_service(should_drain);
                self.auditor.note_draining(should_drain);
            }

            context.sleep(context.poll_interval()).await;
        }
    }
}

/// A node creates a learner only when the catalog lists it. The leader's own store can delay that report for long.
fn unlisted_learners<'a>(status: &'a GroupStatus, placement: &Placement) -> impl Iterator<Item = &'a PeerStatus> {
    status.peers.iter().filter(|peer| status.configuration.is_learner(peer.replica) && !placement.lists(peer.replica))
}

/// The number of a peer's replicas that are stalled, or that are down and not `excused`.
fn replicas_behind(peer: &PeerHealth, excused: &[&PeerStatus]) -> u64 {
    let replicas = excused.iter().filter(|replica| replica.node == peer.node);
    let absent = replicas.filter(|replica| replica.down_for.is_some()).count() as u64;

    peer.replicas_down.saturating_sub(absent) + peer.replicas_stalled
}

fn progress_of_replicas(mut behind: Vec<Behind>, trailing: &[GroupStatus]) -> Progress {
    let mut filling = Vec::new();
    for status in trailing {
        for peer in status.peers.iter().filter(|peer| peer.reachable) {
            let is_voter = status.configuration.is_voter(peer.replica);
            if !is_voter || peer.pending {
                filling.push(Behind { node: peer.node, group: status.group, is_voter, has_advanced: false });
            }
        }
    }

    // A learner that applies its backlog looks stalled to its leader, as a voter does.
    let catching_up = behind.iter().chain(&filling).filter(|replica| replica.is_voter || replica.has_advanced);
    let nodes = catching_up.map(|replica| replica.node).collect();
    behind.retain(|replica| replica.has_advanced);

    let list = |mut replicas: Vec<Behind>| {
        replicas.order_by_key(|replica| (replica.is_voter, replica.group));
        replicas.iter().take(PROGRESS_MAX).map(|replica| (replica.node, replica.group)).collect()
    };
    Progress { behind: nodes, advancing: list(behind), filling: list(filling), ..Progress::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Members;
    use crate::steps::tests::status;
    use raftyard_node::Configuration;

    #[test]
    fn only_a_learner_that_the_catalog_does_not_list_is_excused() {
        let listed = Configuration::clone(&status(&[1, 2], &[4], 0).configuration);
        let placement = Placement::Listed { members: Members::initial(listed), wanted: Vec::new() };

        let current = status(&[1, 2, 3], &[4, 5], 0);
        assert!(unlisted_learners(&current, &placement).map(|peer| peer.node).eq([NodeId(5)]));
    }

    #[test]
    fn a_node_catches_up_while_its_learner_applies_a_backlog() {
        let learner =
            |node, has_advanced| Behind { node: NodeId(node), group: GroupId(2), is_voter: false, has_advanced };

        let progress = progress_of_replicas(vec![learner(1, true), learner(2, false)], &[]);
        assert_eq!(Vec::from_iter(progress.behind), [NodeId(1)]);
    }
}
