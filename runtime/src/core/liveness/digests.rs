//! Coalesces many groups with one request. Two cores that have coalesced a group agree on its state. The leader's core can
//! therefore send one digest for a bucket (a range of idle groups), which the follower's core compares with its own digest. This
//! has two uses:
//!
//! - After a brief disconnection, two cores need only a few frames to coalesce all unchanged groups again.
//! - Each heartbeat carries the digest of a few idle groups, as an audit. If two idle cores keep disagreeing, there is a fault
//!   that the protocol does not account for. The fault is logged and the pairing ends, so that all groups are negotiated again.
//!
//! A matching digest replaces only the individual requests and agreements. It must never acknowledge a heartbeat. See
//! docs/internals/heartbeats.md for the safety argument and the effect of a hash collision.

use super::Liveness;
use super::heartbeats::HeartbeatPairing;
use super::witnesses::WITNESSED_MAX;
use crate::core::ids::Row;
use crate::wire::{Bucket, CoalescedGroup, CoreHeartbeat, FrameKind};
use raftyard_raft::{GroupId, Instant, LogIndex, Raft, ReplicaId, Role};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// Maximum number of groups that are examined for one bucket of a request.
const BUCKET_GROUPS_MAX: usize = 256;
/// Maximum number of groups that are examined for the bucket of a heartbeat.
const COMPARED_MAX: usize = 16;
/// Maximum number of buckets in one request.
const BUCKETS_MAX: usize = 1024;
/// A pairing ends if the digests of two idle cores differ in more than this number of consecutive heartbeats.
const DIFFERENCES_MAX: u8 = 8;

/// A pairing's progress in coalescing the groups of the previous pairing again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Recoalescing {
    /// There are no such groups, or the peer has responded.
    #[default]
    Done,
    Due,
    /// Requests were sent, and the peer has not responded yet.
    Requested,
}

/// The digests of a pairing.
#[derive(Debug, Default)]
pub(super) struct Digests {
    recoalescing: Recoalescing,
    /// Buckets that the peer requested in this turn; `None` if it sent no such request.
    requested: Option<Vec<Bucket>>,
    /// The bucket of the peer's last heartbeat, to be compared.
    compared: Option<Bucket>,
    /// The number of the peer's last bucket that matched here, and of this core's last bucket that matched there.
    pub(super) same: u64,
    same_there: u64,
    audit: Option<Audit>,
}

/// A bucket that every heartbeat carries until the peer reports a match or the bucket's groups change locally.
#[derive(Clone, Copy, Debug)]
struct Audit {
    bucket: Bucket,
    /// The first group id of the next bucket.
    next: GroupId,
    since: Instant,
    /// How many heartbeats the peer has acknowledged without finding the bucket equal.
    differs: u8,
    /// The number of commit notices that the pairing had queued before the bucket. The digests may differ until they arrive.
    notices: u64,
}

/// Groups with consecutive ids that are led here and followed by a peer's core.
#[derive(Debug, Default)]
struct GroupRange {
    /// The groups, each with the member index of its follower.
    led: Vec<(Row, usize)>,
    digest: u128,
    last: GroupId,
    /// The first group id of the next run, if there is one.
    next: Option<GroupId>,
    /// The run ended before a group that is not idle.
    cut: bool,
}

impl Digests {
    /// Resets the state when the pairing ends. If the pairing had coalesced groups, the next pairing requests them again.
    pub(in crate::core) fn end(&mut self, used: bool) {
        let recoalescing =
            if used || self.recoalescing != Recoalescing::Done { Recoalescing::Due } else { Recoalescing::Done };
        *self = Digests { recoalescing, ..Digests::default() };
    }

    /// Called when the peer has restarted. Its replicas know no leader until they receive a message, so they would not agree.
    pub(super) fn cancel_recoalescing(&mut self) {
        self.recoalescing = Recoalescing::Done;
    }

    /// Stores the bucket and the audit result that a heartbeat carries.
    pub(super) fn apply_heartbeat(&mut self, heartbeat: &CoreHeartbeat) {
        self.same_there = heartbeat.same;
        self.compared = heartbeat.buckets.first().copied();
    }

    pub(super) fn receive_buckets(&mut self, buckets: Vec<Bucket>) {
        if buckets.is_empty() {
            return;
        }
        let requested = self.requested.get_or_insert_default();
        let room = (BUCKETS_MAX * 4).saturating_sub(requested.len());
        requested.extend(buckets.into_iter().take(room));
    }
}

impl Liveness<'_> {
    /// Whether a peer is about to coalesce many groups again, which would make individual heartbeats for them wasteful.
    pub(super) fn expects_recoalescing(&self, now: Instant) -> bool {
        let patience = self.cx.settings.election_timeout_min / 3;
        let expects = |pairing: &HeartbeatPairing| {
            pairing.digests.recoalescing != Recoalescing::Done
                && now.since(pairing.began) < patience
                && self.links.receives_from(pairing.node, pairing.core)
        };
        self.heartbeats.pairings.iter().any(expects)
    }

    /// Runs at the end of a turn, when the state of all replicas is known. Requests coalescing for the groups of the previous
    /// pairing, and responds to the peer's bucket requests and audits.
    pub(super) fn exchange_digests(&mut self, pairing_index: usize, stalled: bool) {
        if self.heartbeats.pairings[pairing_index].up
            && self.heartbeats.pairings[pairing_index].digests.recoalescing == Recoalescing::Due
            && !stalled
        {
            self.request_recoalescing(pairing_index);
        }
        if let Some(bucket) = self.heartbeats.pairings[pairing_index].digests.compared.take() {
            if self.matches(pairing_index, &bucket) {
                self.heartbeats.pairings[pairing_index].digests.same = bucket.number;
            } else {
                self.cx.counters.digests_differed += 1;
            }
        }
        let Some(requested) = self.heartbeats.pairings[pairing_index].digests.requested.take() else { return };
        let mut witnessed = Vec::new();
        let accepts = |bucket: &Bucket| !stalled && self.accept_bucket(pairing_index, bucket, &mut witnessed);
        let buckets = disjoint(requested).filter(accepts).collect();
        self.send_in_pairing(pairing_index, FrameKind::CoalesceAnswer, Vec::new(), buckets, &witnessed);
    }

    /// Requests coalescing for all idle groups that are led here and followed by the peer's core, bucket by bucket.
    fn request_recoalescing(&mut self, pairing_index: usize) {
        let mut buckets = Vec::new();
        let mut first = Some(GroupId(1));
        while let Some(begin) = first {
            let number = self.heartbeats.next_number();
            let run = self.run(pairing_index, (begin, GroupId(u64::MAX)), BUCKET_GROUPS_MAX, number, false);
            self.cx.counters.buckets_narrowed += u64::from(run.cut);
            if !run.led.is_empty() {
                run.led.iter().for_each(|&(row, index)| self.note_requested(row, pairing_index, index, number));
                buckets.push(Bucket { first: begin, last: run.last, number, digest: run.digest });
            }
            first = run.next;
        }
        let recoalescing = if buckets.is_empty() { Recoalescing::Done } else { Recoalescing::Requested };
        self.heartbeats.pairings[pairing_index].digests.recoalescing = recoalescing;
        for buckets in buckets.chunks(BUCKETS_MAX) {
            self.send_in_pairing(pairing_index, FrameKind::CoalesceRequest, Vec::new(), buckets.to_vec(), &[]);
        }
    }

    /// Collects the groups in an id range that are led here and followed by the peer's core, stopping at the first group that is
    /// not idle. Examines at most `groups_max` groups. If `coalesced` is set, a group that is not coalesced counts as not idle.
    fn run(
        &self,
        pairing_index: usize,
        (first, last): (GroupId, GroupId),
        groups_max: usize,
        key: u64,
        coalesced: bool,
    ) -> GroupRange {
        let mut run = GroupRange { last, ..GroupRange::default() };
        for (looked, (group, row)) in self.replicas.index.between(first, last).enumerate() {
            if looked == groups_max {
                (run.last, run.next) = (GroupId(group.0 - 1), Some(group));
                break;
            }
            let Some((index, replica)) = self.remote_follower(row, pairing_index) else { continue };
            let hosted = &self.replicas[row];
            let idle = hosted.raft.caught_up() & if coalesced { hosted.commit_known() } else { u32::MAX };
            if idle & (1 << index) == 0 {
                (run.last, run.cut) = (GroupId(group.0 - 1), true);
                run.next = group.0.checked_add(1).map(GroupId);
                break;
            }
            run.digest = run.digest.wrapping_add(hash(&hosted.raft, replica, key));
            run.led.push((row, index));
        }
        run
    }

    /// The member index and replica id that a peer's core has in a group that is led here.
    fn remote_follower(&self, row: Row, pairing_index: usize) -> Option<(usize, ReplicaId)> {
        let (replica, pairing) = (&self.replicas[row], &self.heartbeats.pairings[pairing_index]);
        if replica.raft.role() != Role::Leader || !replica.runs() {
            return None;
        }
        let members = replica.raft.configuration().members();
        let index = members.iter().position(|member| member.node == pairing.node)?;
        let there = self.links.core_hosting(pairing.node, replica.raft.group()) == Some(pairing.core);
        there.then(|| (index, members[index].replica))
    }

    /// Decides whether to accept a request for a bucket. This core accepts either all of the bucket's groups, as if each had been
    /// requested individually, or none. Groups for which this node is a witness are added to `witnessed`, up to the capacity of a
    /// frame.
    fn accept_bucket(&mut self, pairing_index: usize, bucket: &Bucket, witnessed: &mut Vec<GroupId>) -> bool {
        let (mut digest, mut agreed) = (0u128, Vec::new());
        for (_, row) in self.replicas.index.between(bucket.first, bucket.last) {
            let raft = &self.replicas[row].raft;
            if self.may_coalesce(row, pairing_index, bucket.number) && raft.commit() == raft.last().index {
                digest = digest.wrapping_add(hash(raft, raft.replica(), bucket.number));
                agreed.push(row);
            }
        }
        if digest != bucket.digest {
            self.cx.counters.digests_differed += 1;
            return false;
        }
        for row in agreed {
            let replica = &self.replicas[row];
            if replica.is_witness() && witnessed.len() < WITNESSED_MAX {
                witnessed.push(replica.raft.group());
            } else if replica.is_witness() {
                let pairing = &self.heartbeats.pairings[pairing_index];
                self.announce_witness(pairing.node, pairing.core, replica.raft.group());
            }
            self.coalesce(row, pairing_index, bucket.number);
        }
        true
    }

    /// Handles the buckets that the follower's core accepted. It rejected all other buckets that it was sent. Groups that changed
    /// since the request are requested individually.
    pub(super) fn handle_buckets(&mut self, now: Instant, pairing_index: usize, buckets: Vec<Bucket>) {
        self.heartbeats.pairings[pairing_index].digests.recoalescing = Recoalescing::Done;
        for bucket in disjoint(buckets) {
            let run = self.run(pairing_index, (bucket.first, bucket.last), usize::MAX, bucket.number, false);
            if run.digest != bucket.digest || run.cut {
                continue;
            }
            for (row, index) in run.led {
                let raft = &self.replicas[row].raft;
                let (group, term, last) = (raft.group(), raft.term(), raft.last().index);
                let replica = raft.configuration().members()[index].replica;
                self.handle_coalesced(
                    now,
                    pairing_index,
                    &CoalescedGroup { group, replica, term, number: bucket.number, last },
                );
                self.cx.counters.groups_returned += 1;
            }
        }
    }

    /// Selects the bucket for the next heartbeat: a range of idle groups that this core considers coalesced.
    pub(super) fn audit(&mut self, now: Instant, pairing_index: usize) -> Option<Bucket> {
        let pairing = &self.heartbeats.pairings[pairing_index];
        if !pairing.up || pairing.digests.recoalescing != Recoalescing::Done {
            return None;
        }
        let (acked, same) = (pairing.acked, pairing.digests.same_there);
        let before = pairing.digests.audit;
        if let Some(mut audit) = before.filter(|audit| audit.bucket.number != same) {
            let Bucket { first, last, number, digest } = audit.bucket;
            let run = self.run(pairing_index, (first, last), usize::MAX, number, true);
            if run.digest == digest && !run.cut {
                if acked >= audit.since && pairing.notices.has_delivered(audit.notices) {
                    // The peer has acknowledged another heartbeat with this bucket, without finding it equal.
                    (audit.since, audit.differs) = (now, audit.differs + 1);
                }
                if audit.differs > DIFFERENCES_MAX {
                    self.disagree(pairing_index, &audit.bucket);
                    return None;
                }
                self.heartbeats.pairings[pairing_index].digests.audit = Some(audit);
                return Some(audit.bucket);
            }
        }
        let first = before.map_or(GroupId(1), |audit| audit.next);
        let number = self.heartbeats.next_number();
        let run = self.run(pairing_index, (first, GroupId(u64::MAX)), COMPARED_MAX, number, true);
        let bucket = Bucket { first, last: run.last, number, digest: run.digest };
        let next = run.next.unwrap_or(GroupId(1));
        let pairing = &mut self.heartbeats.pairings[pairing_index];
        pairing.digests.audit = Some(Audit { bucket, next, since: now, differs: 0, notices: pairing.notices.queued() });
        Some(bucket)
    }

    /// Ends a pairing in which both cores are idle but disagree about their coalesced groups.
    fn disagree(&mut self, pairing_index: usize, bucket: &Bucket) {
        let (node, core) = (self.heartbeats.pairings[pairing_index].node, self.heartbeats.pairings[pairing_index].core);
        let Bucket { first, last, .. } = *bucket;
        tracing::warn!(%node, core = core.0, %first, %last, "this core and a peer disagree about the state of idle groups; restarting their heartbeat pairing");
        self.cx.counters.disagreements += 1;
        self.end_pairing(pairing_index);
    }

    /// Whether the groups of a peer's bucket are coalesced here in the same state.
    fn matches(&self, pairing_index: usize, bucket: &Bucket) -> bool {
        let mut digest = 0u128;
        for (looked, (_, row)) in self.replicas.index.between(bucket.first, bucket.last).enumerate() {
            if looked > COMPARED_MAX * 4 {
                // This core has too many other groups between these ids to compare them with every heartbeat.
                return true;
            }
            let replica = &self.replicas[row];
            let idle = replica.raft.commit() == replica.raft.last().index && replica.is_durable(self.stable);
            if replica.coalescing().follows && replica.coalescing().pairing == pairing_index && idle {
                digest = digest.wrapping_add(hash(&replica.raft, replica.raft.replica(), bucket.number));
            }
        }
        digest == bucket.digest
    }
}

/// Keeps only buckets in ascending, disjoint order, as a correct peer sends them. Dropping the rest limits the total cost to one
/// pass over the groups.
fn disjoint(buckets: Vec<Bucket>) -> impl Iterator<Item = Bucket> {
    let mut end = None;
    buckets.into_iter().filter(move |bucket| {
        let follows = bucket.first <= bucket.last && end.is_none_or(|end| bucket.first > end);
        if follows {
            end = Some(bucket.last);
        }
        follows
    })
}

/// Hashes the state that both cores know for an idle group in which `replica` is a follower.
fn hash(raft: &Raft, replica: ReplicaId, key: u64) -> u128 {
    let last = raft.last();
    let LogIndex(configuration) = raft.configuration_index();
    let known = [raft.group().0, replica.0, raft.term().0, configuration, last.index.0, last.term.0, raft.commit().0];
    let mut bytes = [0; 56];
    for (chunk, number) in bytes.as_chunks_mut().0.iter_mut().zip(known) {
        *chunk = number.to_le_bytes();
    }
    xxh3_128_with_seed(&bytes, key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_and_inverted_buckets_are_dropped() {
        let bucket = |(first, last)| Bucket { first: GroupId(first), last: GroupId(last), number: 1, digest: 0 };
        let sent = [(1, 9), (10, 10), (1, u64::MAX), (10, 20), (30, 25), (11, u64::MAX), (11, u64::MAX)].map(bucket);
        let taken: Vec<_> = disjoint(sent.into()).map(|bucket| (bucket.first.0, bucket.last.0)).collect();
        assert_eq!(taken, [(1, 9), (10, 10), (11, u64::MAX)]);
    }
}
