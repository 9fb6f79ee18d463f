//! Copies one partition into a backup, and checks the copy against the other replicas.
//!
//! All voters take a snapshot at one log index. One of them is the *source*, and sends its snapshot. Meanwhile, up to two
//! others hash their snapshots, so the check covers the very bytes in the file and needs no checksums from the store.

use super::file::Writer;
use super::{BackupError, Blocking};
use crate::codec::{decode, encode};
use crate::controller::{Capture, CatalogClient, Message, publish, verify};
use crate::local::{Digest, Fingerprint, SnapshotHasher};
use crate::partition::{Content, Query, Reply};
use crate::problem::Problem;
use crate::quarantine::{Mark, QuarantineReason, Ruling};
use crate::range::KeyRange;
use crate::router::unexpected;
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt};
use raftyard_node::errors::Cause;
use raftyard_node::{Member, NodeId, ReadMode};
use std::io::Write;
use std::pin::pin;

/// A range is copied at most this many times, if its sources keep failing.
const ATTEMPTS_MAX: usize = 10;
/// Maximum number of replicas that hash their snapshot.
const CHECKERS_MAX: usize = 2;
/// A capture, and a replica that lags behind it, may each use `request_timeout` divided by this number.
const TIMEOUT_DIVISOR: u32 = 4;

pub(super) struct Copier<'a, W> {
    catalog: &'a CatalogClient,
    writer: &'a Blocking<Writer<W>>,
    /// A capture needs space in the log. A backup must work without that space too, and is then unchecked.
    is_log_full: bool,
}

/// The result of one attempt.
enum Outcome {
    Copied {
        end: Option<Bytes>,
        is_checked: bool,
    },
    /// The range must be copied again, for this reason.
    Failed(String),
}

impl<'a, W: Write + Send + 'static> Copier<'a, W> {
    pub(super) const fn new(catalog: &'a CatalogClient, writer: &'a Blocking<Writer<W>>) -> Copier<'a, W> {
        Copier { catalog, writer, is_log_full: false }
    }

    /// Copies the keys from `start` to the end of their partition, and returns that end.
    pub(super) async fn copy_partition(&mut self, start: &Bytes) -> Result<Option<Bytes>, BackupError> {
        let router = self.catalog.router();
        let mut tried = Vec::new();
        let mut last_failure = String::new();

        for _ in 0..ATTEMPTS_MAX {
            let outcome = match self.capture(start).await {
                Some(capture) => self.copy_checked(&capture, start, &mut tried).await?,
                None => self.copy_unchecked(start).await?,
            };

            match outcome {
                Outcome::Copied { end, is_checked } => {
                    self.writer.run(router, move |writer| Ok(writer.end_range(is_checked)?)).await?;
                    return Ok(end);
                }
                Outcome::Failed(reason) => last_failure = reason,
            }
        }

        let details = format!("cannot copy the partition of the key \"{}\": {last_failure}", start.escape_ascii());
        Err(router.unavailable_or_failed(Problem::new(Cause::Interrupted, details)).into())
    }

    async fn capture(&mut self, start: &Bytes) -> Option<Capture<'a>> {
        let router = self.catalog.router();
        if self.is_log_full || router.local().is_restoring() || !router.local().has_integrity_format() {
            return None;
        }

        let timeout = router.request_timeout() / TIMEOUT_DIVISOR;
        let result = Capture::take(router, start, Content::Snapshot, timeout).await;
        result.inspect_err(|error| self.is_log_full = error.root_cause() == Cause::DiskFull).ok()
    }

    /// `tried` has the sources of the earlier attempts.
    async fn copy_checked(
        &self,
        capture: &Capture<'_>,
        start: &Bytes,
        tried: &mut Vec<NodeId>,
    ) -> Result<Outcome, BackupError> {
        let router = self.catalog.router();
        let partition = &capture.record.descriptor;
        let leader = router.local().routes().locate_group(partition.group).and_then(|to| to.leader);

        let mut voters: Vec<Member> = capture.record.members.configuration.voters().collect();
        voters.sort_by_key(|voter| {
            let failures = tried.iter().filter(|node| **node == voter.node).count();
            (failures, Some(voter.node) != leader, self.catalog.view().is_troubled(voter.node))
        });
        let Some((source, is_independent)) = self.choose_source(capture, &mut voters).await else {
            return self.copy_unchecked(start).await;
        };
        tried.push(source);

        let range = KeyRange { start: start.clone(), end: partition.range.end.clone() };
        let mut checks: FuturesUnordered<_> =
            voters.into_iter().take(CHECKERS_MAX).map(|voter| self.hash_on(capture, voter)).collect();
        let mut hashes = Vec::new();

        let mut copy = pin!(self.copy(source, capture.id(), range));
        let copied = loop {
            match select(copy.as_mut(), checks.next()).await {
                Either::Left((copied, _)) => break copied?,
                Either::Right((Some(hash), _)) => hashes.extend(hash),
                Either::Right((None, copy)) => break copy.await?,
            }
        };
        let copied = match copied {
            Ok(hash) => hash,
            Err(reason) => return Ok(Outcome::Failed(reason)),
        };

        // An unchecked copy would agree with its own source, so it needs the agreement of both other replicas.
        let needed = if is_independent { 1 } else { 2 };
        let is_confirmed = |hashes: &[Fingerprint]| hashes.iter().filter(|hash| **hash == copied).count() >= needed;
        while !is_confirmed(&hashes)
            && let Some(hash) = checks.next().await
        {
            hashes.extend(hash);
        }

        let end = partition.range.end.clone();
        if is_confirmed(&hashes) || hashes.iter().all(|hash| *hash == copied) {
            return Ok(Outcome::Copied { end, is_checked: is_confirmed(&hashes) });
        }
        Ok(self.resolve_mismatch(capture, source, copied, &hashes, tried.len() == 1).await)
    }

    /// Takes voters from the front of the list until one can be the source. Also returns whether its data is trusted.
    async fn choose_source(&self, capture: &Capture<'_>, voters: &mut Vec<Member>) -> Option<(NodeId, bool)> {
        while !voters.is_empty() {
            let voter = voters.remove(0);
            if let Some(mark) = self.mark_on(capture, voter).await.filter(|mark| !mark.is_quarantined()) {
                return Some((voter.node, mark.is_trusted()));
            }
        }
        None
    }

    async fn hash_on(&self, capture: &Capture<'_>, voter: Member) -> Option<Fingerprint> {
        self.mark_on(capture, voter).await.filter(Mark::is_trusted)?;
        if let Digest::Snapshot(hash) = capture.digest(voter.node, false).await { Some(hash) } else { None }
    }

    /// Returns the mark of a voter, if it takes its snapshot in time.
    async fn mark_on(&self, capture: &Capture<'_>, voter: Member) -> Option<Mark> {
        let router = self.catalog.router();
        let patience = match self.catalog.view().is_troubled(voter.node) {
            true => router.call_timeout(),
            false => router.request_timeout() / TIMEOUT_DIVISOR,
        };

        let condition = capture.wait_for(voter, patience).await?;
        capture.is_reached_by(&condition).then_some(condition.mark)
    }

    /// Decides about a copy whose bytes differ from those of other replicas. The snapshots of some stores differ even if
    /// their data is equal, so the store's checksums decide where they exist.
    async fn resolve_mismatch(
        &self,
        capture: &Capture<'_>,
        source: NodeId,
        copied: Fingerprint,
        hashes: &[Fingerprint],
        is_first_attempt: bool,
    ) -> Outcome {
        let partition = &capture.record.descriptor;
        let verification = match verify(self.catalog.router(), partition).await {
            Ok(verification) => verification,
            Err(error) => return Outcome::Failed(error.to_string()),
        };

        // Another order of the same data would not change the length.
        let is_outvoted = matches!(hashes, [first, second] if first == second);
        let has_no_checksums = verification.unverified.len() == capture.record.members.nodes().len();
        if is_outvoted && has_no_checksums && copied.bytes != hashes[0].bytes {
            let rulings = [(source, Ruling::Quarantine(QuarantineReason::Differs))];
            let _ = publish(self.catalog.router(), &partition.range, &rulings).await;
        }

        // If nothing else decides between two snapshots, the shorter one is more likely to lack data.
        let may_be_short = is_first_attempt && matches!(hashes, [other] if other.bytes > copied.bytes);
        if is_outvoted || may_be_short || verification.differing.contains(&source) {
            tracing::warn!(group = %partition.group, node = %source, "a backup has rejected a replica's snapshot");
            return Outcome::Failed(format!("the snapshot of node {source} differs from that of another replica"));
        }

        // With only two snapshots, nothing shows that the store's snapshots normally differ.
        let is_checked = hashes.len() > 1 && verification.is_consistent();
        Outcome::Copied { end: partition.range.end.clone(), is_checked }
    }

    /// Copies a snapshot that one replica takes after a linearizable read.
    async fn copy_unchecked(&self, start: &Bytes) -> Result<Outcome, BackupError> {
        let router = self.catalog.router();
        let query = encode(&Query::Export { start: start.clone() });

        match router.attempts(router.request_timeout(), true).query(start, ReadMode::Index, &query).await? {
            Reply::Export { node, export, range } => {
                let end = range.end.clone();
                let copied = self.copy(node, export, range).await?;
                Ok(copied.map_or_else(Outcome::Failed, |_| Outcome::Copied { end, is_checked: false }))
            }
            Reply::Rejected(_) => {
                let problem = Problem::new(Cause::Unsupported, "a leader runs version 0.1.3; upgrade it");
                Err(problem.into_unavailable().into())
            }
            other => Err(unexpected(&other).into()),
        }
    }

    /// Writes a snapshot to the file, and returns its hash. The inner error means that the range must be copied again.
    async fn copy(
        &self,
        node: NodeId,
        export: u64,
        range: KeyRange,
    ) -> Result<Result<Fingerprint, String>, BackupError> {
        let router = self.catalog.router();
        let mut hasher = SnapshotHasher::default();
        self.writer.run(router, move |writer| Ok(writer.begin_range(&range)?)).await?;

        for number in 0.. {
            let chunk = match self.fetch_chunk(node, export, number).await {
                Ok(Some(chunk)) => chunk,
                Ok(None) => break,
                Err(reason) => return Ok(Err(reason)),
            };

            hasher.update(&chunk);
            self.writer.run(router, move |writer| Ok(writer.write_chunk(&chunk)?)).await?;
        }
        Ok(Ok(hasher.finish()))
    }

    async fn fetch_chunk(&self, node: NodeId, export: u64, number: u64) -> Result<Option<Bytes>, String> {
        let router = self.catalog.router();
        let call = encode(&Message::Chunk { export, number, bytes_max: self.catalog.message_bytes() });

        let reply = router.call(router.request_timeout(), node, call).await.map_err(|error| error.to_string())?;
        decode(&reply).map_err(|error| error.to_string())?
    }
}
