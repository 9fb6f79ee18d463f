//! The header that precedes a state machine's snapshot in the log.

use bytes::Bytes;
use raftyard_raft::{Base, Configuration, LogIndex, LogPosition};
use std::sync::Arc;

const VERSION: u8 = 1;
/// The version byte of an envelope that is not followed by state machine data.
const EMPTY: u8 = 2;

/// The header that precedes a state machine's snapshot data in the log: a version, and the members at the snapshot's position.
/// The members are stored here because the log may lose its entries at that position but keep the snapshot.
pub(in crate::core) fn envelope(base: &Base) -> Bytes {
    encode_envelope(VERSION, base)
}

/// The envelope for a state machine with its own storage, whose data is not in the log.
pub(in crate::core) fn empty_envelope(base: &Base) -> Bytes {
    encode_envelope(EMPTY, base)
}

/// Whether this is an [`empty_envelope`].
pub(super) fn is_empty_envelope(bytes: &[u8]) -> bool {
    bytes.first() == Some(&EMPTY)
}

fn encode_envelope(version: u8, base: &Base) -> Bytes {
    let mut bytes = vec![version];
    let mut members = Vec::new();
    base.configuration.encode(&mut members);
    bytes.extend_from_slice(&base.configuration_index.0.to_le_bytes());
    let len = u32::try_from(members.len()).expect("a configuration is below a kilobyte");
    bytes.extend_from_slice(&len.to_le_bytes());
    bytes.extend_from_slice(&members);
    bytes.into()
}

/// Decodes the envelope of the snapshot at `position`. Returns the snapshot's base and the state machine's data. Returns `None`
/// if the snapshot has no data or this version cannot decode it.
pub(in crate::core) fn open_envelope(position: LogPosition, bytes: &[u8]) -> Option<(Base, &[u8])> {
    let (&[version], bytes) = bytes.split_first_chunk::<1>()?;
    if version == VERSION { decode_envelope(position, bytes) } else { None }
}

/// Decodes the members from the envelope of the snapshot at `position`, whether or not state machine data follows.
pub(super) fn read_members(position: LogPosition, bytes: &[u8]) -> Option<Base> {
    let (&[version], bytes) = bytes.split_first_chunk::<1>()?;
    if matches!(version, VERSION | EMPTY) { Some(decode_envelope(position, bytes)?.0) } else { None }
}

fn decode_envelope(position: LogPosition, bytes: &[u8]) -> Option<(Base, &[u8])> {
    let (index, bytes) = bytes.split_first_chunk::<8>()?;
    let (len, bytes) = bytes.split_first_chunk::<4>()?;
    let (members, bytes) = bytes.split_at_checked(usize::try_from(u32::from_le_bytes(*len)).ok()?)?;
    let configuration = Arc::new(Configuration::decode(members).ok()?);
    let configuration_index = LogIndex(u64::from_le_bytes(*index));
    Some((Base { position, configuration, configuration_index }, bytes))
}
