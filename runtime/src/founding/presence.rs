//! What a node knows of a group, and its encoding in the reply to a call.

use bytes::Bytes;
use raftyard_raft::{Configuration, LogIndex, ReplicaId};
use std::sync::Arc;

/// What a node knows of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The node has never had a replica.
    Never,
    /// The node has no replica, but it has lost records, and may have had one.
    Forgotten,
    /// The node's last replica had this id, and was removed.
    Removed(ReplicaId),
    /// The node's replica is being created, replaced or removed.
    Changing,
    /// The node has a replica, which need not be running.
    Hosted(KnownMembers),
    /// The node has joined with this provisional id, and no member has contacted that replica.
    Unused(ReplicaId),
}

/// The latest configuration of a replica, whether or not it is committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownMembers {
    /// Empty if the replica has joined and has not learned the members yet.
    pub configuration: Arc<Configuration>,
    /// The index of the entry that has this configuration.
    pub index: LogIndex,
    /// Whether the group was created with this configuration and without data.
    pub(crate) are_founders: bool,
    pub(crate) leads: bool,
}

const FLAG_FOUNDERS: u8 = 1;
const FLAG_LEADS: u8 = 2;
const FLAG_UNUSED: u8 = 4;

impl Presence {
    pub(crate) fn encode(&self) -> Bytes {
        let (kind, flags, number) = match self {
            Presence::Never => (0, 0, 0),
            Presence::Forgotten => (1, 0, 0),
            Presence::Removed(replica) => (2, 0, replica.0),
            Presence::Changing => (3, 0, 0),
            Presence::Unused(replica) => (4, FLAG_UNUSED, replica.0),
            Presence::Hosted(known) => {
                (4, u8::from(known.are_founders) * FLAG_FOUNDERS + u8::from(known.leads) * FLAG_LEADS, known.index.0)
            }
        };
        let mut bytes = [&[kind, flags][..], &number.to_le_bytes()].concat();
        if let Presence::Hosted(known) = self
            && !known.configuration.is_empty()
        {
            known.configuration.encode(&mut bytes);
        }
        bytes.into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Presence> {
        let (&[kind, flags, ref number @ ..], members) = bytes.split_first_chunk::<10>()?;
        let number = u64::from_le_bytes(*number);
        Some(match kind {
            0 => Presence::Never,
            1 => Presence::Forgotten,
            2 => Presence::Removed(ReplicaId(number)),
            3 => Presence::Changing,
            4 if flags & FLAG_UNUSED != 0 => Presence::Unused(ReplicaId(number)),
            4 => {
                let members =
                    if members.is_empty() { Configuration::joining() } else { Configuration::decode(members).ok()? };
                let (are_founders, leads) = (flags & FLAG_FOUNDERS != 0, flags & FLAG_LEADS != 0);
                Presence::Hosted(KnownMembers {
                    configuration: Arc::new(members),
                    index: LogIndex(number),
                    are_founders,
                    leads,
                })
            }
            _ => return None,
        })
    }
}
