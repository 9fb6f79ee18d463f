//! Checks the copy of a partition against the other replicas.
//!
//! A second replica hashes its snapshot, so the check covers the very bytes in the file and needs no checksums from the
//! store. A third replica reads its data only if the second replica cannot confirm the copy.

use super::ClusterClient;
use crate::codec::{decode, encode};
use crate::context::NodeContext;
use crate::controller::{Capture, Message, MomentCall, verify};
use crate::erased::OrderBy;
use crate::local::{Digest, Fingerprint};
use crate::partition::Content;
use crate::quarantine::Mark;
use crate::range::{Descriptor, Direction, KeyRange};
use futures_util::future::join;
use raftyard_node::{Member, NodeId};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Maximum number of replicas that hash their snapshot.
const CHECKERS_MAX: usize = 2;
/// A capture, and a replica that lags behind it, may each use `request_timeout` divided by this number.
const TIMEOUT_DIVISOR: u32 = 4;

/// The state that the checks of one backup share.
pub(super) struct Checker<'a> {
    cluster: &'a ClusterClient,
    /// Whether three replicas with equal checksums have had three different snapshots. Hashing is useless then.
    has_unique_snapshots: AtomicBool,
}

/// The check of one copy.
pub(super) struct Check<'a> {
    checker: &'a Checker<'a>,
    capture: &'a Capture<'a>,
    range: &'a KeyRange,
    source: Member,
    /// The number of hashes that must agree with the copy.
    needed: usize,
    is_first_attempt: bool,
    /// The voters that have not been asked for their hash.
    unasked: VecDeque<Member>,
    hashes: Vec<Fingerprint>,
}

pub(super) fn patience(context: &NodeContext) -> Duration {
    context.request_timeout() / TIMEOUT_DIVISOR
}

impl<'a> Checker<'a> {
    pub(super) const fn new(cluster: &'a ClusterClient) -> Checker<'a> {
        Checker { cluster, has_unique_snapshots: AtomicBool::new(false) }
    }

    /// Returns the mark of a voter, if it takes its view in time.
    async fn mark_on(&self, capture: &Capture<'_>, voter: Member) -> Option<Mark> {
        let context = &self.cluster.context;
        let is_troubled = self.cluster.catalog.view().is_troubled(voter.node);
        let patience = if is_troubled { context.call_timeout() } else { patience(context) };

        if capture.is_of_moment {
            return self.mark_of_snapshot(capture, voter, patience).await;
        }

        let condition = capture.wait_for(voter, patience).await?;
        capture.is_reached_by(&condition).then_some(condition.mark)
    }

    /// A snapshot stays open when its replica is moved or merged away, and is lost when its node restarts. The state of
    /// the replica therefore says nothing about an old snapshot.
    async fn mark_of_snapshot(&self, capture: &Capture<'_>, voter: Member, patience: Duration) -> Option<Mark> {
        let call = encode(&Message::Moment(MomentCall::Inspect(capture.id())));
        let inspect = || async {
            let reply = self.cluster.network.call(patience, voter.node, call.clone()).await.ok()?;
            decode::<Option<Mark>>(&reply).ok()
        };

        if let Some(mark) = inspect().await? {
            return Some(mark);
        }
        capture.wait_for(voter, patience).await?;
        inspect().await?
    }

    /// The partitions that have the keys of a capture now, according to the routes.
    fn current_partitions(&self, capture: &Capture<'_>, range: &KeyRange) -> Vec<Descriptor> {
        let mut routes = self.cluster.groups.routes();
        routes.learn_record(&capture.record);

        let next =
            |last: &&Descriptor| routes.descriptor_of(last.range.end.as_ref().filter(|end| range.contains(end))?);
        std::iter::successors(routes.descriptor_of(&range.start), next).cloned().collect()
    }

    async fn trusted_digest(&self, capture: &Capture<'_>, voter: Member) -> Digest {
        match self.mark_on(capture, voter).await.filter(Mark::is_trusted) {
            Some(_) => capture.digest(voter.node, false).await,
            None => Digest::Missing,
        }
    }
}

impl<'a> Check<'a> {
    /// Chooses the source, or returns `None` if no voter is suitable. `tried` has the sources of the earlier attempts.
    pub(super) async fn new(
        checker: &'a Checker<'a>,
        capture: &'a Capture<'a>,
        range: &'a KeyRange,
        tried: &[NodeId],
    ) -> Option<Check<'a>> {
        let cluster = checker.cluster;
        let leader = cluster.groups.routes().locate_group(capture.record.group()).and_then(|to| to.leader);

        let mut unasked: VecDeque<Member> = capture.record.members.configuration.voters().collect();
        unasked.make_contiguous().order_by_key(|voter| {
            let failures = tried.iter().filter(|node| **node == voter.node).count();

            // A slow node may be far behind the capture, and each partition would wait for it in vain.
            let view = cluster.catalog.view();
            (failures, Some(voter.node) != leader, view.is_troubled(voter.node), view.is_slow(voter.node))
        });

        let (source, mark) = loop {
            let voter = unasked.pop_front()?;
            if let Some(mark) = checker.mark_on(capture, voter).await.filter(|mark| !mark.is_quarantined()) {
                break (voter, mark);
            }
        };
        unasked.truncate(CHECKERS_MAX);

        // An unchecked copy would agree with its own source, so it needs the agreement of both other replicas.
        let needed = if mark.is_trusted() { 1 } else { 2 };
        let is_first_attempt = tried.is_empty();
        Some(Check { checker, capture, range, source, needed, is_first_attempt, unasked, hashes: Vec::new() })
    }

    pub(super) const fn source(&self) -> NodeId {
        self.source.node
    }

    /// Does the work that can overlap with the copy.
    pub(super) async fn start(&mut self) {
        while self.hashes.is_empty() && !self.has_unique_snapshots() && self.ask_next().await {}
    }

    /// Returns whether the copy was confirmed. The error is the reason why the range must be copied again.
    pub(super) async fn finish(mut self, copied: Fingerprint) -> Result<bool, String> {
        if !self.confirms(copied) && self.has_unique_snapshots() && self.has_equal_checksums().await {
            return Ok(true);
        }

        while !self.confirms(copied) && self.ask_next().await {}
        if self.confirms(copied) || self.hashes.iter().all(|hash| *hash == copied) {
            return Ok(self.confirms(copied));
        }
        self.resolve_mismatch(copied).await
    }

    fn has_unique_snapshots(&self) -> bool {
        self.checker.has_unique_snapshots.load(Ordering::Relaxed)
    }

    fn confirms(&self, copied: Fingerprint) -> bool {
        self.hashes.iter().filter(|hash| **hash == copied).count() >= self.needed
    }

    /// Returns false if no voter is left.
    async fn ask_next(&mut self) -> bool {
        let Some(voter) = self.unasked.pop_front() else { return false };

        if let Digest::Snapshot(hash) = self.checker.trusted_digest(self.capture, voter).await {
            self.hashes.push(hash);
        }
        true
    }

    /// Compares the checksums of the source and of one other voter.
    async fn has_equal_checksums(&self) -> bool {
        let checker = self.checker;
        let Some(other) = self.unasked.front() else { return false };

        let ClusterClient { catalog, groups, .. } = checker.cluster;
        let result =
            Capture::take(Some(catalog), groups, self.range, Content::Checksum, patience(groups.context())).await;
        let Some(capture) = result.ok().filter(|new| new.record.descriptor == self.capture.record.descriptor) else {
            return false;
        };

        let digests = join(checker.trusted_digest(&capture, self.source), checker.trusted_digest(&capture, *other));
        matches!(digests.await, (Digest::Value(first), Digest::Value(second)) if first == second)
    }

    /// Decides about a copy whose bytes differ from those of other replicas. The snapshots of some stores differ even
    /// if their data is equal, so the store's checksums decide where they exist.
    async fn resolve_mismatch(&self, copied: Fingerprint) -> Result<bool, String> {
        let groups = &self.checker.cluster.groups;
        let partition = &self.capture.record.descriptor;
        let hashes = &self.hashes[..];
        let source = self.source();

        // The partition may have been split, merged or moved while its snapshot has waited.
        let mut source_differs = false;
        let mut uncompared = Some(self.range.clone());
        for current in self.checker.current_partitions(self.capture, self.range) {
            let verification = verify(groups, &current).await.map_err(|error| error.to_string())?;
            source_differs |= verification.differing.contains(&source);

            let has_source = groups.routes().locate_group(current.group).is_some_and(|to| to.nodes.contains(&source));
            if verification.is_consistent() && has_source {
                uncompared = uncompared.and_then(|rest| match current.range.contains(&rest.start) {
                    true => rest.after_boundary(current.range.end?, Direction::Forward),
                    false => Some(rest),
                });
            }
        }

        // Equal data may give other bytes, so only the checksums can quarantine the source. The backup just avoids it.
        let is_outvoted = matches!(hashes, [first, second] if first == second);

        // If nothing else decides between two snapshots, the shorter one is more likely to lack data.
        let may_be_short = self.is_first_attempt && matches!(hashes, [other] if other.bytes > copied.bytes);
        if is_outvoted || may_be_short || source_differs {
            tracing::warn!(group = %partition.group, node = %source, "a backup has rejected a replica's snapshot");
            return Err(format!("the snapshot of node {source} differs from that of another replica"));
        }

        // With only two snapshots, nothing shows that the store's snapshots normally differ.
        let is_checked = hashes.len() > 1 && uncompared.is_none();
        if is_checked && !hashes.contains(&copied) {
            self.checker.has_unique_snapshots.store(true, Ordering::Relaxed);
        }
        Ok(is_checked)
    }
}
