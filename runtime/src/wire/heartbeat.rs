//! The frames of coalesced heartbeats, which two cores exchange for all their groups at once. They are encoded by hand,
//! like the handshake. The safety argument is in docs/internals/heartbeats.md.

use super::frame::FrameError;
use crate::core::port::CoreId;
use raftyard_raft::{GroupId, Instant, LogIndex, NodeId, ReplicaId, Term};

/// A heartbeat from one core to a core of another node. It replaces the individual heartbeats of the groups that the two
/// cores have agreed to coalesce. It also acknowledges the peer's last heartbeat. Coalescing requests and their replies use
/// the same fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoreHeartbeat {
    /// The sender's id for the heartbeat pairing between the two cores.
    pub own: u64,
    /// The receiver's id for the pairing, as far as the sender knows.
    pub heard: u64,
    /// When the last heartbeat was sent, by the sender's clock.
    pub sent: Instant,
    /// Acknowledges the last heartbeat from the other core by repeating that heartbeat's `sent` value. The time is therefore
    /// on the other core's clock. It is zero if no heartbeat has arrived since the other core chose its current pairing id.
    pub answered: Instant,
    /// The highest sequence number of a revocation that has arrived from the other core. A revocation is a notice that ends the
    /// coalescing of a group.
    pub taken: u64,
    /// The number of bytes that the sender has sent so far on its message connection to the receiver.
    pub spoken: u64,
    /// Acknowledges a digest (a `Bucket`) from the other core. This is the number of the last bucket that matched the
    /// sender's own groups, or zero if no bucket has matched.
    pub same: u64,
    /// In a heartbeat, these are the groups that are no longer coalesced. In a request or a reply, they are the groups to
    /// coalesce.
    pub groups: Vec<CoalescedGroup>,
    /// Digests of ranges of groups. A heartbeat carries at most one digest, which the receiver compares with its own groups.
    /// In a request or a reply, the digests identify the groups to coalesce without listing each group.
    pub buckets: Vec<Bucket>,
}

/// Identifies one follower of one group in a coalescing request, a reply or a revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoalescedGroup {
    /// The group.
    pub group: GroupId,
    /// The follower's replica.
    pub replica: ReplicaId,
    /// The leader's term.
    pub term: Term,
    /// The sequence number of the request or revocation. It increases with each request or revocation that a core sends. A
    /// reply repeats the number of its request.
    pub number: u64,
    /// The leader's last index, which is committed. By accepting the request, the follower confirms that it has this entry
    /// and knows that the entry is committed. The field is zero in a revocation.
    pub last: LogIndex,
}

/// A digest of the idle groups in a range of group ids. It covers only groups that have their leader on the sending core and
/// a follower on the receiving core. See `core/liveness/digests.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bucket {
    /// The lowest group id of the range.
    pub first: GroupId,
    /// The highest group id of the range.
    pub last: GroupId,
    /// The sequence number of the bucket, from the same counter as `CoalescedGroup::number`. It also seeds the hashes in the
    /// digest.
    pub number: u64,
    /// The wrapping sum of the groups' hashes.
    pub digest: u128,
}

const HEAD_BYTES: usize = 64;
const GROUP_BYTES: usize = 40;
const BUCKET_BYTES: usize = 40;

impl CoreHeartbeat {
    /// Returns the encoded heartbeat.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.bytes());
        self.write(&mut bytes);
        bytes
    }

    fn bytes(&self) -> usize {
        HEAD_BYTES + self.groups.len() * GROUP_BYTES + self.buckets.len() * BUCKET_BYTES
    }

    fn write(&self, bytes: &mut Vec<u8>) {
        let groups = self.groups.len() as u64;
        put(bytes, [self.own, self.heard, self.sent.0, self.answered.0, self.taken, self.spoken, self.same, groups]);
        for group in &self.groups {
            put(bytes, [group.group.0, group.replica.0, group.term.0, group.number, group.last.0]);
        }
        for bucket in &self.buckets {
            put(bytes, [bucket.first.0, bucket.last.0, bucket.number]);
            bytes.extend_from_slice(&bucket.digest.to_le_bytes());
        }
    }

    /// Decodes a heartbeat. The frame size limit bounds the number of groups and buckets.
    ///
    /// # Errors
    /// Fails if the input is too short, or ends in an incomplete group or bucket.
    pub fn read(bytes: &[u8]) -> Result<CoreHeartbeat, FrameError> {
        let wrong = FrameError::Body("invalid heartbeat length; expected 64 bytes plus a multiple of 40");
        let (head, rest) = bytes.split_first_chunk::<HEAD_BYTES>().ok_or(wrong)?;
        let (named, []) = rest.as_chunks::<GROUP_BYTES>() else { return Err(wrong) };
        let [own, heard, sent, answered, taken, spoken, same, groups] = take(head);
        let groups = usize::try_from(groups).map_err(|_| wrong)?;
        let (groups, buckets) = named.split_at_checked(groups).ok_or(wrong)?;
        Ok(CoreHeartbeat {
            own,
            heard,
            sent: Instant(sent),
            answered: Instant(answered),
            taken,
            spoken,
            same,
            groups: groups.iter().map(CoalescedGroup::read).collect(),
            buckets: buckets.iter().map(Bucket::read).collect(),
        })
    }
}

impl CoalescedGroup {
    fn read(bytes: &[u8; GROUP_BYTES]) -> CoalescedGroup {
        let [group, replica, term, number, last] = take(bytes);
        CoalescedGroup {
            group: GroupId(group),
            replica: ReplicaId(replica),
            term: Term(term),
            number,
            last: LogIndex(last),
        }
    }
}

impl Bucket {
    fn read(bytes: &[u8; BUCKET_BYTES]) -> Bucket {
        let [first, last, number, low, high] = take(bytes);
        let digest = u128::from(high) << 64 | u128::from(low);
        Bucket { first: GroupId(first), last: GroupId(last), number, digest }
    }
}

/// The heartbeat from one core to one core of another node. A frame contains the heartbeats of all cores of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatPart {
    /// The other node, which is the receiver of an outgoing heartbeat or the sender of an incoming heartbeat.
    pub node: NodeId,
    /// The sending core.
    pub from: CoreId,
    /// The receiving core.
    pub to: CoreId,
    /// The heartbeat.
    pub beat: CoreHeartbeat,
}

/// Size of a part's header, which contains the two core numbers and the length of the heartbeat.
const PART_HEAD_BYTES: usize = 8;

impl HeartbeatPart {
    /// Returns how many bytes [`write`](HeartbeatPart::write) appends.
    #[must_use]
    pub fn bytes(&self) -> usize {
        PART_HEAD_BYTES + self.beat.bytes()
    }

    /// Appends the encoded part to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let len = u32::try_from(self.beat.bytes()).expect("a pairing closes before its revocations reach 4 GiB");
        out.extend_from_slice(&self.from.0.to_le_bytes());
        out.extend_from_slice(&self.to.0.to_le_bytes());
        out.extend_from_slice(&len.to_le_bytes());
        self.beat.write(out);
    }

    /// Reads all heartbeats in a frame from `node`. The frame size limit bounds their number.
    ///
    /// # Errors
    /// Fails if a heartbeat is truncated or malformed.
    pub fn read_all(node: NodeId, mut bytes: &[u8]) -> Result<Vec<HeartbeatPart>, FrameError> {
        let wrong = FrameError::Body("a heartbeat frame ends in the middle of a heartbeat");
        let mut parts = Vec::new();
        while !bytes.is_empty() {
            let (&[a, b, c, d, l0, l1, l2, l3], rest) = bytes.split_first_chunk().ok_or(wrong)?;
            let len = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
            let (beat, rest) = rest.split_at_checked(len).ok_or(wrong)?;
            let (from, to) = (CoreId(u16::from_le_bytes([a, b])), CoreId(u16::from_le_bytes([c, d])));
            parts.push(HeartbeatPart { node, from, to, beat: CoreHeartbeat::read(beat)? });
            bytes = rest;
        }
        Ok(parts)
    }
}

fn put<const N: usize>(bytes: &mut Vec<u8>, numbers: [u64; N]) {
    bytes.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
}

fn take<const N: usize>(bytes: &[u8]) -> [u64; N] {
    let (numbers, _) = bytes.as_chunks();
    std::array::from_fn(|at| u64::from_le_bytes(numbers[at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_encoding_is_stable() {
        let group = CoalescedGroup {
            group: GroupId(5),
            replica: ReplicaId(6),
            term: Term(7),
            number: 0x0108,
            last: LogIndex(9),
        };
        let bucket = Bucket { first: GroupId(12), last: GroupId(13), number: 14, digest: 0x10 << 64 | 15 };
        let beat = CoreHeartbeat {
            own: 1,
            heard: 2,
            sent: Instant(3),
            answered: Instant(10),
            taken: 4,
            spoken: 17,
            same: 11,
            groups: vec![group],
            buckets: vec![bucket],
        };
        let mut golden = [0; 144];
        (golden[0], golden[8], golden[16], golden[24], golden[32], golden[40]) = (1, 2, 3, 10, 4, 17);
        (golden[48], golden[56]) = (11, 1);
        (golden[64], golden[72], golden[80], golden[88], golden[89], golden[96]) = (5, 6, 7, 8, 1, 9);
        (golden[104], golden[112], golden[120], golden[128], golden[136]) = (12, 13, 14, 15, 16);
        assert_eq!(beat.encode(), golden);
        assert_eq!(CoreHeartbeat::read(&golden), Ok(beat.clone()));
        assert!(CoreHeartbeat::read(&golden[1..]).is_err() && CoreHeartbeat::read(&[]).is_err());
        golden[56] = 3;
        assert!(CoreHeartbeat::read(&golden).is_err(), "more groups than there are bytes for");
        golden[56] = 0;
        assert_eq!(
            CoreHeartbeat::read(&golden[..64]).map(|beat| (beat.groups, beat.buckets)),
            Ok((Vec::new(), Vec::new()))
        );
        golden[56] = 1;

        let part = HeartbeatPart { node: NodeId(3), from: CoreId(0x0102), to: CoreId(3), beat };
        let mut bytes = Vec::new();
        part.write(&mut bytes);
        assert_eq!(bytes[..8], [2, 1, 3, 0, 144, 0, 0, 0]);
        assert_eq!((&bytes[8..], bytes.len()), (&golden[..], part.bytes()));
        part.write(&mut bytes);
        assert_eq!(HeartbeatPart::read_all(NodeId(3), &bytes), Ok(vec![part.clone(), part]));
        for cut in (1..bytes.len()).filter(|&cut| cut != bytes.len() / 2) {
            assert!(HeartbeatPart::read_all(NodeId(3), &bytes[..cut]).is_err());
        }
    }
}
