//! The frames of a snapshot transfer. They are encoded manually, like the handshake, because they are few and small
//! compared with the chunks that they carry.

use super::frame::FrameError;
use raftyard_raft::{Base, Body, Configuration, GroupId, LogIndex, LogPosition, Message, ReplicaId, Term};
use std::sync::Arc;

/// Identifies a transfer among those of the sending core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransferId(pub u64);

/// Starts or resumes a snapshot transfer, or [requests](SnapshotBegin::is_request) a berth for it.
#[derive(Clone, Debug)]
pub struct SnapshotBegin {
    /// The transfer.
    pub transfer: TransferId,
    /// The group.
    pub group: GroupId,
    /// The leader's replica.
    pub from: ReplicaId,
    /// The follower's replica.
    pub to: ReplicaId,
    /// The leader's term.
    pub term: Term,
    /// The last position that the snapshot covers, and the configuration there.
    pub base: Base,
}

/// Carries the next chunk, in the frame's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The transfer.
    pub transfer: TransferId,
    /// Bytes of the snapshot before this chunk.
    pub offset: u64,
}

/// Ends a transfer: all chunks were sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotEnd {
    /// The transfer.
    pub transfer: TransferId,
    /// Bytes of all chunks.
    pub bytes: u64,
    /// CRC32C of all chunks.
    pub checksum: u32,
}

/// The receiver's report on a transfer, which it sends to the sender's core over its connection for protocol messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotAnswer {
    /// The transfer.
    pub transfer: TransferId,
    /// The state that the receiver reports.
    pub said: TransferState,
}

/// The state of a transfer at the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferState {
    /// The receiver acknowledges this many bytes, which advances the sender's window.
    Taken(u64),
    /// The receiver has installed the snapshot or does not need it. The Raft protocol sends a separate reply.
    Done,
    /// The receiver cannot accept the snapshot now. The sender retries later.
    Busy,
    /// The receiver rejects the snapshot, or the received data is corrupt.
    Failed,
    /// The request for a berth waits in the receiver's queue.
    Queued,
    /// The receiver has reserved a berth, so the transfer may start.
    Reserved,
    /// A witness asks its leader how far it may compact its log. It refers to no transfer.
    FloorQuery {
        /// The group.
        group: GroupId,
        /// The index after which the witness's log starts.
        base: LogIndex,
    },
    /// The leader's reply to [`FloorQuery`](TransferState::FloorQuery).
    Floor {
        /// The group.
        group: GroupId,
        /// The index up to which the witness may compact its log. No voter with data needs those entries from the witness.
        index: LogIndex,
    },
}

impl SnapshotBegin {
    /// Returns whether this frame only asks the receiver to reserve capacity (a berth) for a transfer. In such a request, the
    /// position is zero, because the sender has no snapshot yet.
    #[must_use]
    pub fn is_request(&self) -> bool {
        self.base.position == LogPosition::default()
    }

    /// The protocol message that the complete snapshot stands for.
    pub(crate) fn message(&self) -> Message<'_> {
        let Base { position: last, ref configuration, configuration_index } = self.base;
        let body = Body::Snapshot { last, configuration, configuration_index };
        Message { group: self.group, from: self.from, to: self.to, term: self.term, body }
    }

    /// Appends the encoded frame body to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let position = self.base.position;
        for value in [self.transfer.0, self.group.0, self.from.0, self.to.0, self.term.0] {
            out.extend_from_slice(&value.to_le_bytes());
        }
        for value in [position.index.0, position.term.0, self.base.configuration_index.0] {
            out.extend_from_slice(&value.to_le_bytes());
        }
        self.base.configuration.encode(out);
    }

    /// Decodes a frame body.
    ///
    /// # Errors
    /// Fails if the body is truncated or its configuration is invalid.
    pub fn read(mut bytes: &[u8]) -> Result<SnapshotBegin, FrameError> {
        let transfer = TransferId(take(&mut bytes)?);
        let (group, from) = (GroupId(take(&mut bytes)?), ReplicaId(take(&mut bytes)?));
        let (to, term) = (ReplicaId(take(&mut bytes)?), Term(take(&mut bytes)?));
        let position = LogPosition { index: LogIndex(take(&mut bytes)?), term: Term(take(&mut bytes)?) };
        let configuration_index = LogIndex(take(&mut bytes)?);
        let configuration =
            Configuration::decode(bytes).map_err(|_| FrameError::Body("the configuration of a snapshot is invalid"))?;
        let base = Base { position, configuration: Arc::new(configuration), configuration_index };
        Ok(SnapshotBegin { transfer, group, from, to, term, base })
    }
}

impl SnapshotChunk {
    /// Appends the encoded frame body to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.transfer.0.to_le_bytes());
        out.extend_from_slice(&self.offset.to_le_bytes());
    }

    /// Decodes a frame body.
    ///
    /// # Errors
    /// Fails if the body has the wrong length.
    pub fn read(mut bytes: &[u8]) -> Result<SnapshotChunk, FrameError> {
        let chunk = SnapshotChunk { transfer: TransferId(take(&mut bytes)?), offset: take(&mut bytes)? };
        end(bytes).map(|()| chunk)
    }
}

impl SnapshotEnd {
    /// Appends the encoded frame body to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.transfer.0.to_le_bytes());
        out.extend_from_slice(&self.bytes.to_le_bytes());
        out.extend_from_slice(&u64::from(self.checksum).to_le_bytes());
    }

    /// Decodes a frame body.
    ///
    /// # Errors
    /// Fails if the body has the wrong length or the checksum exceeds 32 bits.
    pub fn read(mut bytes: &[u8]) -> Result<SnapshotEnd, FrameError> {
        let (transfer, len) = (TransferId(take(&mut bytes)?), take(&mut bytes)?);
        let checksum = u32::try_from(take(&mut bytes)?)
            .map_err(|_| FrameError::Body("the checksum of a snapshot exceeds 32 bits"))?;
        end(bytes).map(|()| SnapshotEnd { transfer, bytes: len, checksum })
    }
}

impl TransferId {
    /// Appends the body of a frame that aborts the transfer to `out`.
    pub fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_le_bytes());
    }

    /// Decodes the body of a frame that aborts a transfer.
    ///
    /// # Errors
    /// Fails if the body has the wrong length.
    pub fn read(mut bytes: &[u8]) -> Result<TransferId, FrameError> {
        let transfer = TransferId(take(&mut bytes)?);
        end(bytes).map(|()| transfer)
    }
}

impl SnapshotAnswer {
    /// Appends the encoded frame body to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let (code, value, group) = match self.said {
            TransferState::Taken(bytes) => (1, bytes, None),
            TransferState::Done => (2, 0, None),
            TransferState::Busy => (3, 0, None),
            TransferState::Failed => (4, 0, None),
            TransferState::Queued => (5, 0, None),
            TransferState::Reserved => (6, 0, None),
            TransferState::FloorQuery { group, base } => (7, base.0, Some(group.0)),
            TransferState::Floor { group, index } => (8, index.0, Some(group.0)),
        };
        for value in [self.transfer.0, code, value].into_iter().chain(group) {
            out.extend_from_slice(&value.to_le_bytes());
        }
    }

    /// Decodes a frame body.
    ///
    /// # Errors
    /// Fails if the body has the wrong length or the report code is unknown.
    pub fn read(mut bytes: &[u8]) -> Result<SnapshotAnswer, FrameError> {
        let (transfer, code, value) = (TransferId(take(&mut bytes)?), take(&mut bytes)?, take(&mut bytes)?);
        let said = match code {
            1 => TransferState::Taken(value),
            2 => TransferState::Done,
            3 => TransferState::Busy,
            4 => TransferState::Failed,
            5 => TransferState::Queued,
            6 => TransferState::Reserved,
            7 => TransferState::FloorQuery { group: GroupId(take(&mut bytes)?), base: LogIndex(value) },
            8 => TransferState::Floor { group: GroupId(take(&mut bytes)?), index: LogIndex(value) },
            _ => return Err(FrameError::Body("unknown snapshot report code")),
        };
        end(bytes).map(|()| SnapshotAnswer { transfer, said })
    }
}

fn take(bytes: &mut &[u8]) -> Result<u64, FrameError> {
    let (head, tail) = bytes.split_first_chunk::<8>().ok_or(FrameError::Body("a snapshot frame is too short"))?;
    *bytes = tail;
    Ok(u64::from_le_bytes(*head))
}

fn end(bytes: &[u8]) -> Result<(), FrameError> {
    if bytes.is_empty() { Ok(()) } else { Err(FrameError::Body("a snapshot frame is too long")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::{Member, NodeId};

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn begin() -> SnapshotBegin {
        let member = Member { replica: ReplicaId(0x31), node: NodeId(0x32) };
        let base = Base {
            position: LogPosition { index: LogIndex(0x21), term: Term(0x22) },
            configuration: Arc::new(Configuration::new(vec![member]).unwrap()),
            configuration_index: LogIndex(0x23),
        };
        let (from, to) = (ReplicaId(0x13), ReplicaId(0x14));
        SnapshotBegin { transfer: TransferId(0x11), group: GroupId(0x12), from, to, term: Term(0x15), base }
    }

    #[test]
    fn snapshot_frame_encoding_is_stable() {
        let mut bytes = Vec::new();
        begin().write(&mut bytes);
        let expected = "1100000000000000 1200000000000000 1300000000000000 1400000000000000 1500000000000000 \
                        2100000000000000 2200000000000000 2300000000000000 \
                        01010000 01000000 00000000 00000000 3100000000000000 3100000000000000 3200000000000000";
        assert_eq!(hex(&bytes), expected.replace(' ', ""));
        bytes.clear();
        SnapshotChunk { transfer: TransferId(1), offset: 2 }.write(&mut bytes);
        SnapshotEnd { transfer: TransferId(3), bytes: 4, checksum: 5 }.write(&mut bytes);
        SnapshotAnswer { transfer: TransferId(6), said: TransferState::Taken(7) }.write(&mut bytes);
        TransferId(8).write(&mut bytes);
        let expected = [1u64, 2, 3, 4, 5, 6, 1, 7, 8].map(|value| hex(&value.to_le_bytes())).concat();
        assert_eq!(hex(&bytes), expected);
    }

    #[test]
    fn snapshot_frames_round_trip_and_truncated_frames_are_rejected() {
        let mut bytes = Vec::new();
        begin().write(&mut bytes);
        assert_eq!(format!("{:?}", SnapshotBegin::read(&bytes).unwrap()), format!("{:?}", begin()));
        for cut in 0..bytes.len() {
            assert!(SnapshotBegin::read(&bytes[..cut]).is_err(), "cut at {cut}");
        }
        let end = SnapshotEnd { transfer: TransferId(3), bytes: 4, checksum: 5 };
        bytes.clear();
        end.write(&mut bytes);
        assert_eq!(SnapshotEnd::read(&bytes), Ok(end));
        bytes.clear();
        let chunk = SnapshotChunk { transfer: TransferId(3), offset: 4 };
        chunk.write(&mut bytes);
        assert_eq!(SnapshotChunk::read(&bytes), Ok(chunk));
        let (group, index) = (GroupId(5), LogIndex(6));
        let added = [
            TransferState::Queued,
            TransferState::Reserved,
            TransferState::FloorQuery { group, base: index },
            TransferState::Floor { group, index },
        ];
        for said in [TransferState::Taken(9), TransferState::Done, TransferState::Busy, TransferState::Failed]
            .into_iter()
            .chain(added)
        {
            let answer = SnapshotAnswer { transfer: TransferId(3), said };
            bytes.clear();
            answer.write(&mut bytes);
            assert_eq!(SnapshotAnswer::read(&bytes), Ok(answer));
            assert!(SnapshotAnswer::read(&bytes[1..]).is_err());
        }
    }
}
