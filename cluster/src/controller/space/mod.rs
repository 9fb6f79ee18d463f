//! Measures the store's space, and marks the partitions that this node leads as full before their stores fail.
//!
//! A node whose store becomes full notifies its peers at once, without the catalog, which may be unavailable or absent.
//! The nodes then keep exchanging their reports until nothing is full. While all stores have space, there are no calls.

mod decline;
mod fills;

use super::messages::{FillReport, Message};
use crate::codec::{Tagged, decode, encode};
use crate::context::NodeContext;
use crate::erased::concurrent;
use crate::local::{BlockingStore, LocalGroups, Storage};
use crate::lock::lock;
use crate::partition::{Command, Record};
use crate::router::{GroupClient, Network, NodeViews};
use crate::vitals::Space;
use decline::Decline;
use fills::{Fill, Fills};
use futures_lite::FutureExt;
use futures_util::future::join3;
use futures_util::stream::{self, StreamExt};
use raftyard_node::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The next measurement comes before writes of this speed can reach the reserve.
const BYTES_PER_MILLISECOND_MAX: u64 = 1 << 20;
const MEASUREMENTS_PER_POLL_MAX: u32 = 10;
/// A full partition waits this many poll intervals for its last stores, after a majority has regained its space.
const GRACE_POLLS: u32 = 80;
/// Maximum number of calls in flight, and of commands in flight.
const CONCURRENCY: usize = 1024;

pub(super) struct SpaceGuard {
    context: NodeContext,
    network: Arc<Network>,
    groups: GroupClient,
    local: LocalGroups,
    storage: Storage,
    /// Maximum time between two measurements.
    interval: Duration,
    state: Mutex<State>,
    report_due: Signal,
    review_due: Signal,
}

#[derive(Default)]
struct State {
    measured: Option<Space>,
    fills: Fills,
    /// The partitions with a `SetFull` in flight.
    changing: BTreeSet<GroupId>,
}

struct Signal(flume::Sender<()>, flume::Receiver<()>);

impl SpaceGuard {
    pub(super) fn new(views: &NodeViews, interval: Duration) -> SpaceGuard {
        SpaceGuard {
            context: views.context.clone(),
            network: Arc::clone(&views.network),
            groups: views.groups.clone(),
            local: views.local.clone(),
            storage: views.storage.clone(),
            interval,
            state: Mutex::default(),
            report_due: Signal::new(),
            review_due: Signal::new(),
        }
    }

    /// No call and no command waits for another, so a silent peer or a stalled partition delays no other partition.
    pub(super) async fn run(&self) {
        let peers = stream::repeat(()).then(|()| self.next_peers()).flat_map(stream::iter);
        let reports = concurrent::for_each(peers, CONCURRENCY, |node| self.exchange_reports(node));

        let changes = stream::repeat(()).then(|()| self.next_changes()).flat_map(stream::iter);
        let commands = concurrent::for_each(changes, CONCURRENCY, |(group, is_full)| self.set_full(group, is_full));

        join3(self.measure(), reports, commands).await;
    }

    pub(super) fn measured(&self) -> Option<Space> {
        lock(&self.state).measured
    }

    /// Returns the reply, unless the store has not been measured yet.
    pub(super) fn handle_report(&self, sender: NodeId, report: FillReport) -> Option<FillReport> {
        self.note_fill(sender, Fill::new(report.is_full));
        self.own_report()
    }

    fn own_report(&self) -> Option<FillReport> {
        let fill = lock(&self.state).fills.of(self.context.node_id())?;
        Some(FillReport { is_full: fill == Fill::Full })
    }

    fn note_fill(&self, node: NodeId, fill: Fill) {
        if lock(&self.state).fills.set(node, fill, self.context.now()) {
            self.review_due.notify();
        }
    }

    async fn measure(&self) {
        let mut decline = Decline::default();

        loop {
            if let Ok(space) = self.storage.unblock(BlockingStore::space).await {
                self.note_space(space);

                if space.is_some_and(|space| decline.handle_measurement(space)) {
                    self.close_views().await;
                }
            }
            self.context.sleep(self.time_to_next_measurement()).await;
        }
    }

    async fn close_views(&self) {
        if let Ok(count @ 1..) = self.storage.unblock(|store| Ok(store.close_views())).await {
            tracing::warn!(count, "closed the store's snapshots, because they may keep deleted files");
        }
    }

    fn note_space(&self, space: Option<Space>) {
        let was_full = self.own_report().map_or_else(|| self.local.table().has_full_partitions(), |own| own.is_full);
        let is_full = space.is_some_and(|space| space.is_full(was_full));

        lock(&self.state).measured = space;
        self.note_fill(self.context.node_id(), Fill::new(is_full));

        if is_full != was_full {
            let free_bytes = space.map(|space| space.free);
            match is_full {
                true => tracing::warn!(free_bytes, "the store is full; delete data, enlarge its volume, or add nodes"),
                false => tracing::info!(free_bytes, "the store has space"),
            }
            self.report_due.notify();
        }
    }

    fn time_to_next_measurement(&self) -> Duration {
        let Some(space) = self.measured() else { return self.interval };
        let poll_interval = self.context.poll_interval();

        let time = match self.own_report() {
            Some(FillReport { is_full: true }) => poll_interval,
            _ => Duration::from_millis(space.usable() / BYTES_PER_MILLISECOND_MAX),
        };
        time.max(poll_interval / MEASUREMENTS_PER_POLL_MAX).min(self.interval)
    }

    /// Waits for the next round of reports, and returns the nodes to call.
    async fn next_peers(&self) -> BTreeSet<NodeId> {
        self.report_due.wait().or(self.context.sleep(self.context.poll_interval())).await;

        let own = self.context.node_id();
        let mut peers: BTreeSet<NodeId> =
            self.records_to_watch().iter().flat_map(|record| record.members.possible_leaders()).collect();
        peers.remove(&own);

        lock(&self.state).fills.retain(|node| node == own || peers.contains(&node));
        self.review_due.notify();
        peers
    }

    /// Returns the serving partitions of this node, or none if no store and no partition is known to be full.
    fn records_to_watch(&self) -> Vec<Arc<Record>> {
        let has_full_node = lock(&self.state).fills.has_full_node();
        let table = self.local.table();
        if !has_full_node && !table.has_full_partitions() {
            return Vec::new();
        }

        table.owners().filter(|row| row.record.is_serving()).map(|row| Arc::clone(&row.record)).collect()
    }

    async fn exchange_reports(&self, node: NodeId) {
        let Some(report) = self.own_report() else { return };
        let call = encode(&Message::Fill(Tagged(report)));

        let reply = self.network.call(self.context.call_timeout(), node, call).await.ok();
        let reply = reply.and_then(|reply| decode::<Tagged<FillReport>>(&reply).ok());
        self.note_fill(node, reply.map_or(Fill::Silent, |Tagged(reply)| Fill::new(reply.is_full)));
    }

    /// Waits for the next review, and returns the led partitions whose flags are wrong, each with the right value.
    async fn next_changes(&self) -> Vec<(GroupId, bool)> {
        self.review_due.wait().await;

        // Release 0.1.5 cannot decode the command, and is no member of a partition whose commands are checked. A flag
        // that is set proves that too, even if this node lacks the decision for some of the keys, as after a merge.
        let mut records = self.records_to_watch();
        records.retain(|record| {
            self.local.activities().get(record.group()).leads
                && (record.is_full
                    || self.local.has_checked_commands()
                    || self.local.command_rules().checks_all_of(&record.descriptor.range))
        });

        let grace_start = self.context.now().saturating_sub(self.context.poll_interval() * GRACE_POLLS);
        let State { fills, changing, .. } = &mut *lock(&self.state);
        records.retain(|record| {
            fills.is_partition_full(&record.members.configuration, record.is_full, grace_start) != record.is_full
                && changing.insert(record.group())
        });
        records.iter().map(|record| (record.group(), !record.is_full)).collect()
    }

    /// The next review corrects a command that has failed or was outdated.
    async fn set_full(&self, group: GroupId, is_full: bool) {
        let result = self.groups.step(group, &Command::SetFull(is_full), self.context.request_timeout()).await;
        tracing::debug!(%group, is_full, is_done = result.is_ok(), "changing whether a partition is full");

        lock(&self.state).changing.remove(&group);
    }
}

impl Signal {
    fn new() -> Signal {
        let (sender, receiver) = flume::bounded(1);
        Signal(sender, receiver)
    }

    fn notify(&self) {
        let _ = self.0.try_send(());
    }

    async fn wait(&self) {
        let _ = self.1.recv_async().await;
    }
}
