//! The handshake between two cores. Encoded by hand, because it has to be readable before the two sides know that they
//! agree on the layout of anything else.

use super::frame::{FRAME_VERSION, FrameError};
use crate::core::port::CoreId;
use raftyard_raft::NodeId;
use raftyard_storage::incarnations::{BootIds, Lineage};
use raftyard_storage::wal::{BatchSeq, StoreId};

/// The wire version that this build announces.
pub const WIRE_VERSION: u8 = 12;

/// The oldest wire version that a peer may announce, which is the version of the previous release.
pub const WIRE_VERSION_MIN: u8 = 11;

/// What a connection is used for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Purpose {
    /// Protocol messages, and reports on snapshot transfers.
    #[default]
    Messages,
    /// Bulk data, which uses separate connections because it would delay messages. One such connection carries snapshots, and
    /// another one carries large appends and calls.
    Snapshots,
    /// The heartbeats of all cores of a node. They use a separate connection because messages would delay them.
    Heartbeats,
}

/// The first frame of a connection, from the core that dialled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Checksum of a sample batch as this build lays it out ([`format_descriptor`](super::format_descriptor)).
    pub format: u32,
    /// The cluster of the dialling node.
    pub cluster: u64,
    /// The dialling node.
    pub node: NodeId,
    /// The dialling core.
    pub core: CoreId,
    /// How many cores its node has.
    pub cores: u16,
    /// The id of its node's data directory.
    pub store: StoreId,
    /// A random number that changes whenever the node's process starts.
    pub boot: u64,
    /// The node that the dialling core intends to reach.
    pub to_node: NodeId,
    /// The core that the dialling core intends to reach.
    pub to_core: CoreId,
    /// The size in bytes of the largest command that the dialling node may send.
    pub entry_bytes_max: u32,
    /// The size in bytes of the largest frame that the dialling node may send.
    pub frame_bytes_max: u32,
    /// How long the node's replicas keep their promise not to vote, even across a restart, in nanoseconds. Each heartbeat
    /// response makes this promise, and leases depend on it. Zero means that a restart loses the promise.
    pub promise_nanos: u64,
    /// What the connection is used for.
    pub purpose: Purpose,
}

/// The reply of a core that accepts the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The accepting node.
    pub node: NodeId,
    /// The accepting core.
    pub core: CoreId,
    /// How many cores its node has.
    pub cores: u16,
    /// The id of its node's data directory.
    pub store: StoreId,
    /// A random number that changes whenever the node's process starts.
    pub boot: u64,
}

/// Additional handshake data, which both sides send in the payload of their handshake frames. Later versions may append to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// The newest wire version that the node supports.
    pub speaks: u8,
    /// The node's startup number ([`raftyard_storage::incarnations`]), or 0 if the node does not number its startups.
    pub start: u64,
    /// The random ids of this startup and the preceding startups.
    pub names: BootIds,
    /// The number of the last batch that this startup found in the node's first log, or 0 if unknown.
    pub opened_at: BatchSeq,
}

/// Why a core rejects a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The two nodes lay out messages differently, or one of them runs a release that is too old for the other.
    #[error("the nodes use different message formats: run the same release, built the same way, on both nodes")]
    Format,
    /// The accepting node belongs to another cluster, which has this id.
    #[error(
        "the accepting node belongs to cluster {0}: check the setting `cluster` and the peer addresses on both nodes"
    )]
    Cluster(u64),
    /// The dialling core intended to reach a different node. The value is the accepting node's id.
    #[error("the connection reached node {0} instead of the intended node: a peer address is wrong")]
    Node(NodeId),
    /// The dialling core intended to reach a different core. The value is the accepting core's number.
    #[error("the connection reached core {0} instead of the intended core: a peer address is wrong")]
    Core(u16),
    /// The dialling node is not among the peers of the accepting node.
    #[error(
        "the connecting node is not among the peers of the accepting node: add the connecting node to the accepting \
         node's peers"
    )]
    Stranger,
    /// The dialling node was permanently removed from the cluster.
    #[error(
        "the connecting node was permanently removed from the cluster: stop that node, or add it again under a new id \
         with an empty data directory"
    )]
    Retired,
    /// The data directory differs from the directory that was first seen with this node id.
    #[error(
        "the peer has recorded a different data directory for this node id, so the original directory was emptied or \
         replaced. Restore the old directory, or remove this node from its groups and add it under a new node id. \
         Starting with an empty directory under the old id could lose acknowledged writes"
    )]
    Store,
    /// The dialling node runs on an older copy of its data directory. The value is a startup number. All of the node's
    /// startups up to this number count as older copies.
    #[error(
        "the peer has seen a later state of this node (startup number {0}), so this node's data directory is an older \
         copy. Acknowledged writes are missing from that copy. The replicas in that directory will be discarded and \
         re-replicated from the other nodes"
    )]
    Outdated(u64),
    /// The accepting node has not reached the dialling process at the address that it has for the dialling node.
    #[error(
        "the accepting node cannot reach the connecting process at the address that it has for that node id: check \
         the peer addresses on both nodes, and that connections work in both directions"
    )]
    Unconfirmed,
    /// Another process responds at the address that the accepting node has for the dialling node.
    #[error(
        "another process with the connecting node's id responds at that node's address, so the connecting process \
         runs on a copy or belongs to another deployment: stop it, or correct its peer addresses"
    )]
    Duplicate,
}

impl Introduction {
    /// Creates the introduction that this build sends.
    #[must_use]
    pub const fn new(start: u64, names: BootIds, opened_at: BatchSeq) -> Introduction {
        Introduction { speaks: WIRE_VERSION, start, names, opened_at }
    }

    /// Returns the sender's startup history, given the `boot` value of its process. Returns `None` if the sender does
    /// not number its startups.
    #[must_use]
    pub const fn of(&self, boot: u64) -> Option<Lineage> {
        Lineage::new(self.start, boot, self.names)
    }

    /// Returns the encoded payload.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.speaks];
        put(&mut out, &self.start.to_le_bytes());
        put(&mut out, &self.names.encode());
        put(&mut out, &self.opened_at.0.to_le_bytes());
        out
    }

    /// Returns the wire version that the payload of a handshake frame announces. This works for every release.
    #[must_use]
    pub fn version_in(payload: &[u8]) -> u8 {
        // The first release sent no payload, and had only the version in the frame's header.
        payload.first().copied().unwrap_or(FRAME_VERSION)
    }

    /// Reads the payload of a handshake frame.
    ///
    /// # Errors
    /// Fails if the payload is truncated.
    pub fn read(mut payload: &[u8]) -> Result<Introduction, FrameError> {
        let [speaks] = take(&mut payload)?;
        let start = u64::from_le_bytes(take(&mut payload)?);
        let names = BootIds::decode(&take::<{ BootIds::BYTES }>(&mut payload)?);
        let opened_at = BatchSeq(u64::from_le_bytes(take(&mut payload)?));

        Ok(Introduction { speaks, start, names, opened_at })
    }
}

impl Hello {
    /// Appends the encoded frame body to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        put(out, &self.format.to_le_bytes());
        put(out, &self.cluster.to_le_bytes());
        put(out, &self.node.0.to_le_bytes());
        put(out, &self.core.0.to_le_bytes());
        put(out, &self.cores.to_le_bytes());
        put(out, &self.store.0.to_le_bytes());
        put(out, &self.boot.to_le_bytes());
        put(out, &self.to_node.0.to_le_bytes());
        put(out, &self.to_core.0.to_le_bytes());
        put(out, &self.entry_bytes_max.to_le_bytes());
        put(out, &self.frame_bytes_max.to_le_bytes());
        put(out, &self.promise_nanos.to_le_bytes());
        put(out, &[self.purpose as u8]);
    }

    /// Decodes a frame body.
    ///
    /// # Errors
    /// Fails if the body has the wrong length, the core is out of range, or the purpose is unknown.
    pub fn read(mut bytes: &[u8]) -> Result<Hello, FrameError> {
        let hello = Hello {
            format: u32::from_le_bytes(take(&mut bytes)?),
            cluster: u64::from_le_bytes(take(&mut bytes)?),
            node: NodeId(u64::from_le_bytes(take(&mut bytes)?)),
            core: CoreId(u16::from_le_bytes(take(&mut bytes)?)),
            cores: u16::from_le_bytes(take(&mut bytes)?),
            store: StoreId(u128::from_le_bytes(take(&mut bytes)?)),
            boot: u64::from_le_bytes(take(&mut bytes)?),
            to_node: NodeId(u64::from_le_bytes(take(&mut bytes)?)),
            to_core: CoreId(u16::from_le_bytes(take(&mut bytes)?)),
            entry_bytes_max: u32::from_le_bytes(take(&mut bytes)?),
            frame_bytes_max: u32::from_le_bytes(take(&mut bytes)?),
            promise_nanos: u64::from_le_bytes(take(&mut bytes)?),
            purpose: match take(&mut bytes)? {
                [0] => Purpose::Messages,
                [1] => Purpose::Snapshots,
                [2] => Purpose::Heartbeats,
                _ => return Err(FrameError::Body("a handshake has an unknown connection type")),
            },
        };
        end(bytes)?;
        check_cores(hello.core, hello.cores)?;
        Ok(hello)
    }
}

impl Welcome {
    /// Appends the encoded frame body to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        put(out, &self.node.0.to_le_bytes());
        put(out, &self.core.0.to_le_bytes());
        put(out, &self.cores.to_le_bytes());
        put(out, &self.store.0.to_le_bytes());
        put(out, &self.boot.to_le_bytes());
    }

    /// Decodes a frame body.
    ///
    /// # Errors
    /// Fails if the body has the wrong length or the core is out of range.
    pub fn read(mut bytes: &[u8]) -> Result<Welcome, FrameError> {
        let welcome = Welcome {
            node: NodeId(u64::from_le_bytes(take(&mut bytes)?)),
            core: CoreId(u16::from_le_bytes(take(&mut bytes)?)),
            cores: u16::from_le_bytes(take(&mut bytes)?),
            store: StoreId(u128::from_le_bytes(take(&mut bytes)?)),
            boot: u64::from_le_bytes(take(&mut bytes)?),
        };
        end(bytes)?;
        check_cores(welcome.core, welcome.cores)?;
        Ok(welcome)
    }
}

impl Refusal {
    /// Appends the encoded frame body, a reason code and a value, to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let (reason, value) = match *self {
            Refusal::Format => (1u8, 0),
            Refusal::Cluster(cluster) => (2, cluster),
            Refusal::Node(node) => (3, node.0),
            Refusal::Core(core) => (4, u64::from(core)),
            Refusal::Stranger => (5, 0),
            Refusal::Retired => (5, 1),
            Refusal::Store => (6, 0),
            Refusal::Outdated(met) => (6, met),
            Refusal::Unconfirmed => (9, 0),
            Refusal::Duplicate => (10, 0),
        };
        put(out, &[reason]);
        put(out, &value.to_le_bytes());
    }

    /// Decodes a frame body.
    ///
    /// # Errors
    /// Fails if the body has the wrong length or the reason is unknown.
    pub fn read(mut bytes: &[u8]) -> Result<Refusal, FrameError> {
        let [reason] = take(&mut bytes)?;
        let value = u64::from_le_bytes(take(&mut bytes)?);
        end(bytes)?;
        match reason {
            1 => Ok(Refusal::Format),
            2 => Ok(Refusal::Cluster(value)),
            3 => Ok(Refusal::Node(NodeId(value))),
            4 => Ok(Refusal::Core(value as u16)),
            5 if value > 0 => Ok(Refusal::Retired),
            5 => Ok(Refusal::Stranger),
            6 if value > 0 => Ok(Refusal::Outdated(value)),
            6 => Ok(Refusal::Store),
            9 => Ok(Refusal::Unconfirmed),
            10 => Ok(Refusal::Duplicate),
            _ => Err(FrameError::Body("a handshake was rejected with an unknown reason code")),
        }
    }
}

fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(bytes);
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], FrameError> {
    let (head, tail) = bytes.split_first_chunk::<N>().ok_or(FrameError::Body("a handshake is too short"))?;
    *bytes = tail;
    Ok(*head)
}

fn end(bytes: &[u8]) -> Result<(), FrameError> {
    if bytes.is_empty() { Ok(()) } else { Err(FrameError::Body("a handshake is too long")) }
}

fn check_cores(core: CoreId, cores: u16) -> Result<(), FrameError> {
    if core.0 < cores {
        Ok(())
    } else {
        Err(FrameError::Body("the core id in a handshake is out of range for its node"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn handshake_encoding_is_stable() {
        let (node, core, store) = (NodeId(0x0102), CoreId(0x0304), StoreId(0x05));
        let hello = Hello {
            format: 0x0a0b_0c0d,
            cluster: 0x11,
            node,
            core,
            cores: 0x0607,
            store,
            boot: 0x12,
            to_node: NodeId(0x13),
            to_core: CoreId(0x14),
            entry_bytes_max: 0x15,
            frame_bytes_max: 0x16,
            promise_nanos: 0x17,
            purpose: Purpose::Snapshots,
        };
        let mut bytes = Vec::new();
        hello.write(&mut bytes);
        let expected = "0d0c0b0a 1100000000000000 0201000000000000 0403 0706 05000000000000000000000000000000 \
                        1200000000000000 1300000000000000 1400 15000000 16000000 1700000000000000 01";
        assert_eq!(hex(&bytes), expected.replace(' ', ""));
        bytes.clear();
        Welcome { node, core, cores: 0x0607, store, boot: 0x12 }.write(&mut bytes);
        let expected = "0201000000000000 0403 0706 05000000000000000000000000000000 1200000000000000";
        assert_eq!(hex(&bytes), expected.replace(' ', ""));
        bytes.clear();
        Refusal::Cluster(0x15).write(&mut bytes);
        assert_eq!(hex(&bytes), "021500000000000000");
    }

    #[test]
    fn hello_and_refusals_round_trip() {
        let hello = Hello {
            format: 1,
            cluster: 2,
            node: NodeId(3),
            core: CoreId(4),
            cores: 5,
            store: StoreId(6),
            boot: 7,
            to_node: NodeId(8),
            to_core: CoreId(9),
            entry_bytes_max: 10,
            frame_bytes_max: 11,
            promise_nanos: 12,
            purpose: Purpose::Messages,
        };
        let mut bytes = Vec::new();
        hello.write(&mut bytes);
        assert_eq!(Hello::read(&bytes), Ok(hello));
        for cut in 0..bytes.len() {
            assert!(Hello::read(&bytes[..cut]).is_err());
        }
        for refusal in [
            Refusal::Format,
            Refusal::Cluster(9),
            Refusal::Node(NodeId(2)),
            Refusal::Store,
            Refusal::Outdated(7),
            Refusal::Retired,
            Refusal::Unconfirmed,
            Refusal::Duplicate,
        ] {
            let mut bytes = Vec::new();
            refusal.write(&mut bytes);
            assert_eq!(Refusal::read(&bytes), Ok(refusal));
        }
    }

    #[test]
    fn an_introduction_ignores_extra_bytes() {
        let introduction = Introduction::new(0x0102, BootIds::UNKNOWN.and(0x0304).and(0x0506), BatchSeq(7));
        let mut bytes = introduction.encode();
        assert_eq!(
            hex(&bytes),
            format!("0c 0201000000000000 0605 0403 {} 0700000000000000", "00".repeat(92)).replace(' ', "")
        );
        bytes.push(9);
        assert_eq!(Introduction::read(&bytes), Ok(introduction));
        for cut in 0..bytes.len() - 1 {
            assert!(Introduction::read(&bytes[..cut]).is_err());
        }
    }
}
