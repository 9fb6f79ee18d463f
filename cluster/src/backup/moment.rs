//! Captures all partitions at one moment, and keeps their snapshots open until they are copied.
//!
//! A *cut* is the log index of a partition's capture. The cuts are from one moment if, after the last capture has
//! returned, a linearizable read finds every partition unchanged since its cut. Only these reads prove the moment. The
//! pause of the writers merely lets them succeed. `docs/internals/backups.md` has the argument.

use super::checking::patience;
use super::writing::take_range;
use super::{ClusterClient, Consistency};
use crate::codec::{Tagged, decode, encode};
use crate::controller::{Capture, Cut, Message, MomentCall, RENEWALS_PER_TIMEOUT, StoreReport};
use crate::erased::OrderedMap;
use crate::erased::concurrent::join_all;
use crate::error::RequestError;
use crate::lock::lock;
use crate::partition::{Content, Query, Reply};
use crate::range::{Direction, KeyRange};
use crate::router::{Payload, unexpected};
use bytes::Bytes;
use futures_lite::FutureExt;
use futures_util::future::{BoxFuture, join};
use futures_util::stream::{self, TryStreamExt};
use raftyard_node::errors::Cause;
use raftyard_node::{NodeId, ReadMode};
use std::sync::Mutex;
use std::time::Duration;

/// Maximum number of captures in flight while the writers run, whose commands wait for the same stores.
const CAPTURES_MAX: usize = 32;
/// Maximum number of captures or reads in flight while the writers wait.
const PAUSED_REQUESTS_MAX: usize = 512;
/// Space is short above `fill_percent_max`, but at the latest above this percentage.
const FILL_PERCENT_MAX: u64 = 95;
/// The longest encoding of a capture's id.
const ID_BYTES_MAX: usize = 10;

/// The snapshots that have not been copied yet. Dropping this value closes them.
pub(super) struct Moment<'a> {
    cluster: &'a ClusterClient,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The cuts with their ranges, by their first keys.
    cuts: OrderedMap<Bytes, (KeyRange, Cut)>,
    /// The cuts whose partitions have changed. Their snapshots are closed after the pause.
    outdated: Vec<Cut>,
    /// Why the backup is not from one moment.
    failure: Option<Consistency>,
}

/// Pauses the writers of some nodes until it is dropped.
struct Pause<'a> {
    cluster: &'a ClusterClient,
    nodes: &'a [NodeId],
    id: u64,
}

impl<'a> Moment<'a> {
    pub(super) fn new(cluster: &'a ClusterClient) -> Moment<'a> {
        Moment { cluster, state: Mutex::default() }
    }

    /// Returns the ranges of the cuts, which cover all keys. The error is the reason why they are not from one moment.
    pub(super) async fn capture(&self) -> Result<Vec<KeyRange>, Consistency> {
        let cluster = self.cluster;
        if !cluster.storage.store().has_cheap_snapshots() {
            return Err(Consistency::CostlySnapshots);
        }
        if !cluster.local.has_checked_commands() {
            return Err(Consistency::UpgradeIncomplete);
        }
        if cluster.catalog.is_restoring() {
            return Err(Consistency::PartitionUnavailable);
        }

        let nodes = self.listed_nodes();
        let untroubled = nodes.iter().filter(|node| !cluster.catalog.view().is_troubled(**node));
        let calls = untroubled.map(|node| (*node, Vec::new())).collect();
        self.renew(calls, cluster.context.call_timeout()).await?;

        // No writer waits for this first pass, which finds the unavailable partitions and completes the idle ones.
        self.capture_gaps(vec![KeyRange::default()], CAPTURES_MAX).await?;
        self.check_claim()?;

        let pause = Pause::begin(cluster, &nodes);
        let expire = async {
            cluster.context.sleep(cluster.groups.pause_max()).await;
            Err(Consistency::PauseExpired)
        };
        self.settle().or(expire).await?;
        drop(pause);

        let outdated = std::mem::take(&mut lock(&self.state).outdated);
        self.close(&outdated);

        self.check_claim()?;
        Ok(lock(&self.state).cuts.values().map(|(range, _)| range.clone()).collect())
    }

    /// Renews the leases of the waiting snapshots while `work` runs. They keep the stores from freeing old data, so
    /// they are closed if a node runs short of space.
    pub(super) fn keep_during<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = T> {
        let context = &self.cluster.context;
        let interval = context.request_timeout() / RENEWALS_PER_TIMEOUT;

        let renew = async move {
            context.sleep(interval).await;
            loop {
                let calls = self.ids_by_node(lock(&self.state).cuts.values().map(|(_, cut)| cut));
                let check = async {
                    if let Err(reason) = self.renew(calls, interval).await
                        && !lock(&self.state).cuts.is_empty()
                    {
                        self.give_up(reason);
                    }
                };
                join(check, context.sleep(interval)).await;
            }
        };
        Box::pin(work).or(renew)
    }

    /// Hands out the snapshots of one of the ranges that [`capture`](Moment::capture) has returned.
    pub(super) fn take(&self, range: &KeyRange) -> Option<Capture<'a>> {
        let mut state = lock(&self.state);
        if state.failure.is_some() {
            return None;
        }

        let (_, cut) = state.cuts.remove(&range.start)?;
        Some(Capture::of_moment(&self.cluster.groups, cut))
    }

    /// Closes the waiting snapshots, and notes that the backup is not from one moment. The first reason stays.
    pub(super) fn give_up(&self, reason: Consistency) {
        lock(&self.state).failure.get_or_insert(reason);
        self.close_all();
    }

    /// The verdict about a backup that has called [`give_up`](Moment::give_up) before it used any other snapshot.
    pub(super) fn consistency(&self) -> Consistency {
        lock(&self.state).failure.unwrap_or(Consistency::OneMoment)
    }

    /// Fails if the job has given up meanwhile. Further captures and a pause would then only delay the writers.
    fn check_claim(&self) -> Result<(), Consistency> {
        lock(&self.state).failure.map_or(Ok(()), Err)
    }

    fn listed_nodes(&self) -> Vec<NodeId> {
        self.cluster.catalog.view().head.iter().flat_map(|head| head.nodes.keys().copied()).collect()
    }

    /// Captures the changed partitions again, until one round of reads finds no change.
    async fn settle(&self) -> Result<(), Consistency> {
        loop {
            self.check_claim()?;

            let cuts: Vec<_> = lock(&self.state).cuts.values().cloned().collect();
            let check = |(range, cut): &(KeyRange, Cut)| self.discard_if_changed(range.clone(), cut.clone());
            try_all(cuts.iter().map(check), PAUSED_REQUESTS_MAX).await.map_err(|error| explain(&error))?;

            let gaps = super::file::gaps_between(lock(&self.state).cuts.values().map(|(range, _)| range));
            if gaps.is_empty() {
                return Ok(());
            }
            self.capture_gaps(gaps, PAUSED_REQUESTS_MAX).await?;
        }
    }

    async fn discard_if_changed(&self, range: KeyRange, cut: Cut) -> Result<(), RequestError> {
        let groups = &self.cluster.groups;
        let query = encode(&Query::Position { key: range.start.clone() });

        let mut attempts = groups.attempts(groups.pause_max(), true);
        attempts.is_urgent = true;
        let reply = attempts.send_to_key(&range.start, &|| Payload::Read(ReadMode::Index, query.clone())).await?;
        let Reply::Position(record, index) = reply else { return Err(unexpected(&reply)) };

        // Two cuts in one partition would outdate each other in every round, so a cut must cover its whole partition.
        if index > cut.index || record.descriptor != cut.record.descriptor || record.descriptor.range != range {
            groups.routes().learn_record(&record);

            let mut state = lock(&self.state);
            state.cuts.remove(&range.start);
            state.outdated.push(cut);
        }
        Ok(())
    }

    async fn capture_gaps(&self, mut gaps: Vec<KeyRange>, concurrency: usize) -> Result<(), Consistency> {
        gaps.reverse();
        let ranges = std::iter::from_fn(move || take_range(&self.cluster.groups, &mut gaps));
        try_all(ranges.map(|range| self.capture_range(range)), concurrency).await
    }

    /// Each cut starts where the previous one has ended, so splits and merges leave no gap.
    async fn capture_range(&self, range: KeyRange) -> Result<(), Consistency> {
        let groups = &self.cluster.groups;
        let mut rest = Some(range);

        while let Some(range) = rest {
            self.check_claim()?;

            let taken = Cut::take(None, groups, &range, Content::Snapshot, patience(groups.context())).await;
            let cut = taken.map_err(|error| explain(&error))?;
            let covered = range.intersection(&cut.record.descriptor.range).expect("the partition has the first key");

            rest = covered.end.clone().and_then(|end| range.after_boundary(end, Direction::Forward));
            lock(&self.state).cuts.insert(covered.start.clone(), (covered, cut));
        }
        Ok(())
    }

    /// Renews leases, and checks that the nodes can keep snapshots open. A node that does not reply is no obstacle.
    async fn renew(&self, calls: Vec<(NodeId, Vec<u64>)>, timeout: Duration) -> Result<(), Consistency> {
        let call = |(node, ids)| self.cluster.network.call(timeout, node, message(MomentCall::Keep(ids)));
        let replies = join_all(calls.into_iter().map(call)).await;
        let percent_max = self.cluster.catalog.settings().fill_percent_max.min(FILL_PERCENT_MAX);

        for Tagged(report) in replies.iter().flatten().filter_map(|reply| decode::<Tagged<StoreReport>>(reply).ok()) {
            if !report.has_cheap_snapshots {
                return Err(Consistency::CostlySnapshots);
            }
            if report.space.is_some_and(|space| space.used_percent() as u64 > percent_max) {
                return Err(Consistency::SpaceShort);
            }
        }
        Ok(())
    }

    fn close_all(&self) {
        let mut state = lock(&self.state);
        let mut cuts = std::mem::take(&mut state.outdated);
        cuts.extend(std::mem::take(&mut state.cuts).into_values().map(|(_, cut)| cut));

        drop(state);
        self.close(&cuts);
    }

    fn close(&self, cuts: &[Cut]) {
        for (node, ids) in self.ids_by_node(cuts.iter()) {
            notify(self.cluster, node, MomentCall::Close(ids));
        }
    }

    /// Lists the captures that each node may have open, in parts that fit into a message.
    fn ids_by_node<'c>(&self, cuts: impl Iterator<Item = &'c Cut>) -> Vec<(NodeId, Vec<u64>)> {
        let mut all = OrderedMap::<NodeId, Vec<u64>>::new();
        for cut in cuts {
            for node in cut.record.members.possible_leaders() {
                all.entry(node).or_default().push(cut.id());
            }
        }

        let ids_max = self.cluster.catalog.message_bytes().div_ceil(ID_BYTES_MAX);
        all.iter().flat_map(|(node, ids)| ids.chunks(ids_max).map(|ids| (*node, ids.to_vec()))).collect()
    }
}

impl Drop for Moment<'_> {
    fn drop(&mut self) {
        self.close_all();
    }
}

impl<'a> Pause<'a> {
    /// Waits for no reply, because a dead node must not lengthen the pause of the others.
    fn begin(cluster: &'a ClusterClient, nodes: &'a [NodeId]) -> Pause<'a> {
        let id = cluster.context.environment().nonce();
        nodes.iter().for_each(|node| notify(cluster, *node, MomentCall::Pause(id)));
        Pause { cluster, nodes, id }
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.nodes.iter().for_each(|node| notify(self.cluster, *node, MomentCall::Resume(self.id)));
    }
}

fn notify(cluster: &ClusterClient, node: NodeId, call: MomentCall) {
    drop(cluster.network.begin_call(cluster.context.call_timeout(), node, message(call)));
}

fn message(call: MomentCall) -> Bytes {
    encode(&Message::Moment(call))
}

fn explain(error: &RequestError) -> Consistency {
    match error.root_cause() {
        Cause::DiskFull => Consistency::SpaceShort,
        _ => Consistency::PartitionUnavailable,
    }
}

/// Runs at most `concurrency` requests at a time, and stops at the first error.
fn try_all<'a, E: Send + 'a>(
    requests: impl Iterator<Item: Future<Output = Result<(), E>> + Send + 'a> + Send + 'a,
    concurrency: usize,
) -> BoxFuture<'a, Result<(), E>> {
    Box::pin(stream::iter(requests.map(Ok)).try_for_each_concurrent(concurrency, std::convert::identity))
}
