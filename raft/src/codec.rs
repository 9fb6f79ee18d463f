//! The binary encoding of a configuration. It is used in log entries, in the record that creates a replica, and on the wire.
//! Version 1 is little-endian and has this layout:
//!
//! | offset | bytes | contents |
//! |---|---|---|
//! | 0 | 1 | version, 1 |
//! | 1 | 1 | number of members, at most 32 |
//! | 2 | 1 | preferred leader: its position in the member list, starting at 1; 0 if there is none |
//! | 3 | 1 | zero |
//! | 4 | 4 | voters (the new set if joint), one bit per member |
//! | 8 | 4 | old set of voters; zero unless joint |
//! | 12 | 4 | old voters that stay as learners, and learners that are promoted once they have caught up |
//! | 16 | 8 | highest replica id ever used |
//! | 24 | 16 each | members by replica id: replica, node |
//!
//! An entry of kind `Configuration` contains, in order: the version (1), flags (1 means forced), two zero bytes, the length of
//! the configuration (4 bytes), the configuration, and the context that the change was proposed with.

use crate::configuration::{Configuration, ConfigurationError, Parts};
use crate::types::{Member, NodeId, ReplicaId};
use alloc::vec::Vec;
use bytes::Bytes;

const VERSION: u8 = 1;
const FLAG_FORCED: u8 = 1;
const ENTRY_HEADER_BYTES: usize = 8;

/// The contents of an entry of kind [`EntryKind::Configuration`](crate::EntryKind::Configuration).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigurationEntry {
    /// The membership that takes effect with this entry.
    pub configuration: Configuration,
    /// The context that the change was proposed with. It is empty in the entry that leaves a joint configuration.
    pub context: Bytes,
    /// Whether an operator forced this configuration on a group that had lost its majority.
    pub forced: bool,
}

impl Configuration {
    /// Maximum size of an encoded configuration in bytes.
    pub const ENCODED_BYTES_MAX: usize = 24 + 16 * Configuration::MEMBERS_MAX;

    /// Appends the encoded configuration to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let count = u8::try_from(self.members().len()).expect("at most MEMBERS_MAX members");
        out.extend_from_slice(&[VERSION, count, self.preferred_position(), 0]);
        for mask in [self.voters, self.outgoing, self.marked()] {
            out.extend_from_slice(&mask.to_le_bytes());
        }
        out.extend_from_slice(&self.highest_replica().0.to_le_bytes());
        for member in self.members() {
            out.extend_from_slice(&member.replica.0.to_le_bytes());
            out.extend_from_slice(&member.node.0.to_le_bytes());
        }
    }

    /// Decodes the output of [`encode`](Configuration::encode). `bytes` must contain exactly one configuration.
    ///
    /// # Errors
    /// Returns an error if the encoding has an unknown version or the configuration is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Configuration, ConfigurationError> {
        decode(bytes).ok_or(ConfigurationError::Undecodable)
    }
}

fn decode(bytes: &[u8]) -> Option<Configuration> {
    let (header, members) = bytes.split_first_chunk::<24>()?;
    let [VERSION, count, preferred, 0, rest @ ..] = header else { return None };
    if members.len() != usize::from(*count) * 16 {
        return None;
    }
    let u64_at = |bytes: &[u8], at: usize| Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
    let mask_at = |at: usize| Some(u32::from_le_bytes(*rest.get(at..)?.first_chunk()?));
    let member = |at: &[u8; 16]| Some(Member { replica: ReplicaId(u64_at(at, 0)?), node: NodeId(u64_at(at, 8)?) });
    let parts = Parts {
        members: members.as_chunks().0.iter().map(member).collect::<Option<Vec<Member>>>()?,
        voters: mask_at(0)?,
        outgoing: mask_at(4)?,
        marked: mask_at(8)?,
        highest: ReplicaId(u64_at(rest, 12)?),
        preferred: *preferred,
    };
    parts.check()
}

impl ConfigurationEntry {
    /// Maximum size of an encoded entry in bytes, excluding its context.
    pub const OVERHEAD_BYTES_MAX: usize = ENTRY_HEADER_BYTES + Configuration::ENCODED_BYTES_MAX;

    /// Encodes the entry's data.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(ENTRY_HEADER_BYTES + Configuration::ENCODED_BYTES_MAX + self.context.len());
        out.extend_from_slice(&[VERSION, if self.forced { FLAG_FORCED } else { 0 }, 0, 0, 0, 0, 0, 0]);
        self.configuration.encode(&mut out);
        let len = u32::try_from(out.len() - ENTRY_HEADER_BYTES).expect("at most ENCODED_BYTES_MAX");
        out[4..ENTRY_HEADER_BYTES].copy_from_slice(&len.to_le_bytes());
        out.extend_from_slice(&self.context);
        out.into()
    }

    /// Decodes an entry's data.
    ///
    /// # Errors
    ///
    /// Returns an error if the encoding has an unknown version, or if the configuration is invalid or has no voter.
    pub fn decode(data: &Bytes) -> Result<ConfigurationEntry, ConfigurationError> {
        let (header, rest) = data.split_first_chunk::<ENTRY_HEADER_BYTES>().ok_or(ConfigurationError::Undecodable)?;
        let [VERSION, flags, 0, 0, len @ ..] = *header else { return Err(ConfigurationError::Undecodable) };
        let len = u32::from_le_bytes(len) as usize;
        if flags & !FLAG_FORCED != 0 || len > rest.len() {
            return Err(ConfigurationError::Undecodable);
        }
        let configuration = Configuration::decode(&rest[..len])?;
        if configuration.is_empty() {
            return Err(ConfigurationError::Undecodable);
        }
        let context = data.slice(ENTRY_HEADER_BYTES + len..);
        Ok(ConfigurationEntry { configuration, context, forced: flags & FLAG_FORCED != 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::MemberChange;
    use alloc::vec;

    fn joint() -> Configuration {
        let member = |id| Member { replica: ReplicaId(id), node: NodeId(id + 10) };
        let three = Configuration::new((1..=3).map(member).collect()).expect("three members");
        let changes = [
            MemberChange::Demote(ReplicaId(2)),
            MemberChange::Remove(ReplicaId(3)),
            MemberChange::AddVoter(member(4)),
            MemberChange::AddLearner(member(5)),
        ];
        three.changed(&changes).expect("a joint configuration")
    }

    #[test]
    fn pending_promotions_and_demotions_share_one_encoded_mask() {
        let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
        let five = [MemberChange::AddVoterWhenCaughtUp(member(6)), MemberChange::Demote(ReplicaId(1))];
        let changes = [&five[..], &[MemberChange::Remove(ReplicaId(2))]].concat();
        let voters = Configuration::new((1..=5).map(member).collect()).expect("five members");
        let joint = voters.changed(&changes).expect("a joint configuration");
        let mut out = Vec::new();
        joint.encode(&mut out);
        assert_eq!(out[4..16], [0b011100, 0, 0, 0, 0b011111, 0, 0, 0, 0b100001, 0, 0, 0]);
        assert_eq!(Configuration::decode(&out), Ok(joint));
    }

    #[test]
    fn preferred_leader_is_encoded_as_a_member_position() {
        // Node 13 hosts two members until the change completes.
        let on_13 = Member { replica: ReplicaId(6), node: NodeId(13) };
        let renewed = [MemberChange::Remove(ReplicaId(3)), MemberChange::AddVoter(on_13)];
        let members = (1..=3).map(|id| Member { replica: ReplicaId(id), node: NodeId(id + 10) });
        let three = Configuration::new(members.collect()).expect("three members").preferring(NodeId(13));
        for (configuration, place) in [(three.changed(&renewed).expect("a replacement"), 4), (three, 3)] {
            let mut out = Vec::new();
            configuration.encode(&mut out);
            assert_eq!(out[2], place);
            assert_eq!(Configuration::decode(&out), Ok(configuration));
            out[2] = 5;
            assert_eq!(Configuration::decode(&out), Err(ConfigurationError::Undecodable));
        }
    }

    #[test]
    fn version_1_encoding_matches_the_golden_bytes() {
        let mut out = Vec::new();
        joint().encode(&mut out);
        let mut golden = vec![1, 5, 0, 0, 0b01001, 0, 0, 0, 0b00111, 0, 0, 0, 0b00010, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0];
        for id in 1..=5 {
            golden.extend_from_slice(&[id, 0, 0, 0, 0, 0, 0, 0, id + 10, 0, 0, 0, 0, 0, 0, 0]);
        }
        assert_eq!(out, golden);
        assert_eq!(Configuration::decode(&out), Ok(joint()));
        let entry = ConfigurationEntry { configuration: joint(), context: Bytes::from_static(b"why"), forced: true };
        let data = entry.encode();
        assert_eq!(&data[..8], [1, 1, 0, 0, 104, 0, 0, 0]);
        assert_eq!(ConfigurationEntry::decode(&data), Ok(entry));
    }

    #[test]
    fn empty_configuration_round_trips_but_is_not_a_valid_entry() {
        let mut out = Vec::new();
        Configuration::joining().encode(&mut out);
        assert_eq!(Configuration::decode(&out), Ok(Configuration::joining()));
        let configuration = Configuration::joining();
        let entry = ConfigurationEntry { configuration, context: Bytes::new(), forced: false };
        assert_eq!(ConfigurationEntry::decode(&entry.encode()), Err(ConfigurationError::Undecodable));
    }

    #[test]
    fn corrupt_bytes_are_rejected_or_decode_to_a_canonical_configuration() {
        let mut out = Vec::new();
        joint().encode(&mut out);
        for bit in 0..out.len() * 8 {
            let mut damaged = out.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            if let Ok(other) = Configuration::decode(&damaged) {
                let mut again = Vec::new();
                other.encode(&mut again);
                assert_eq!(again, damaged, "what is accepted is canonical");
            }
        }
        for cut in 0..out.len() {
            assert_eq!(Configuration::decode(&out[..cut]), Err(ConfigurationError::Undecodable));
        }
    }
}
