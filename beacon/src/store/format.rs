//! The format of a state file, version 1. Numbers are little-endian.
//!
//! | offset | bytes | |
//! |---|---|---|
//! | 0 | 8 | `rybeacon` |
//! | 8 | 4 | the version of this format |
//! | 12 | 4 | CRC-32C of all following bytes |
//! | 16 | | the message `State` of `wire/state.proto` |
//!
//! A later release may add fields to the message without changing the format version, provided that a reader which treats those
//! fields as absent still behaves correctly.

use crate::configuration::{Configuration, Stamp, Term};
use crate::member::MemberId;
use crate::protocol::{Durable, StoreId};
use crate::wire::state::State;
use prost::Message;

const MAGIC: &[u8; 8] = b"rybeacon";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 16;

/// The reason why a beacon's state file is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateCorruption {
    /// The file does not start with the expected magic number.
    #[error("the file is not a beacon state file")]
    Magic,
    /// A newer version of Raftyard wrote the file.
    #[error("the file has format version {found}, but version {VERSION} was expected")]
    Version {
        /// The format version in the file.
        found: u32,
    },
    /// The checksum does not match.
    #[error("the file is corrupt (checksum mismatch)")]
    Checksum,
    /// The checksum matches, but a field has an invalid value.
    #[error("the file is corrupt ({field} is invalid)")]
    Value {
        /// The name of the invalid field.
        field: &'static str,
    },
}

pub(super) fn encode(member: &MemberId, durable: &Durable) -> Vec<u8> {
    let text = |id: &Option<MemberId>| id.as_ref().map(ToString::to_string).unwrap_or_default();
    let Configuration { stamp, bytes: configuration } = durable.configuration.clone();
    let state = State {
        store: durable.store.to_wire(),
        member: member.to_string(),
        admitted: durable.admitted,
        term: durable.term.get(),
        vote: text(&durable.vote),
        leader: text(&durable.leader),
        stores: durable.stores.iter().map(|(member, store)| (member.to_string(), store.to_wire())).collect(),
        configuration_term: stamp.term.get(),
        configuration_version: stamp.version.get(),
        configuration,
    };
    let message = state.encode_to_vec();
    let mut bytes = Vec::with_capacity(HEADER_BYTES + message.len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&crc32c::crc32c(&message).to_le_bytes());
    bytes.extend_from_slice(&message);
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Result<(MemberId, Durable), StateCorruption> {
    let (header, message) = bytes.split_at_checked(HEADER_BYTES).ok_or(StateCorruption::Magic)?;
    if &header[..8] != MAGIC {
        return Err(StateCorruption::Magic);
    }
    let number = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
    if number(8) != VERSION {
        return Err(StateCorruption::Version { found: number(8) });
    }
    if number(12) != crc32c::crc32c(message) {
        return Err(StateCorruption::Checksum);
    }
    let state = State::decode(message).map_err(|_| StateCorruption::Value { field: "its message" })?;
    parse(state)
}

fn parse(state: State) -> Result<(MemberId, Durable), StateCorruption> {
    let wrong = |field| StateCorruption::Value { field };
    let id = |text: &str, field| text.parse::<MemberId>().map_err(|_| wrong(field));
    let optional = |text: &str, field| if text.is_empty() { Ok(None) } else { id(text, field).map(Some) };
    let store = |number, field| StoreId::from_wire(number).ok_or(wrong(field));
    let stamp = Stamp::new(state.configuration_term, state.configuration_version);
    let durable = Durable {
        store: store(state.store, "store")?,
        admitted: state.admitted,
        term: Term::new(state.term).ok_or(wrong("term"))?,
        vote: optional(&state.vote, "vote")?,
        leader: optional(&state.leader, "leader")?,
        stores: state
            .stores
            .iter()
            .map(|(member, number)| Ok((id(member, "stores")?, store(*number, "stores")?)))
            .collect::<Result<_, _>>()?,
        configuration: Configuration {
            stamp: stamp.ok_or(wrong("configuration's stamp"))?,
            bytes: state.configuration,
        },
    };
    if durable.configuration.stamp.term > durable.term || durable.configuration.bytes.is_empty() {
        return Err(wrong("configuration"));
    }
    Ok((id(&state.member, "member")?, durable))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use std::num::NonZeroU64;

    fn example() -> (MemberId, Durable) {
        let id = |id: &str| id.parse::<MemberId>().expect("an id");
        let store = |number| StoreId(NonZeroU64::new(number).expect("not zero"));
        let durable = Durable {
            store: store(0x1122_3344_5566_7788),
            admitted: true,
            term: Term::new(7).expect("a term"),
            vote: Some(id("1")),
            leader: Some(id("3")),
            stores: [(id("2"), store(2)), (id("3"), store(3))].into(),
            configuration: Configuration {
                stamp: Stamp::new(6, 41).expect("a stamp"),
                bytes: Bytes::from_static(b"color: red\n"),
            },
        };
        (id("1"), durable)
    }

    /// A state as the first release of format version 1 encoded it. If the test fails, existing state files may no longer be
    /// readable. In that case, introduce a new format version and keep reading this one.
    const GOLDEN: &str = "7279626561636f6e\
        01000000\
        66a86fcb\
        098877665544332211\
        120131\
        1801\
        2007\
        2a0131\
        320133\
        3a0c0a0132110200000000000000\
        3a0c0a0133110300000000000000\
        4006\
        4829\
        520b636f6c6f723a207265640a";

    #[test]
    fn encoding_matches_the_golden_bytes() {
        let (member, durable) = example();
        let bytes = encode(&member, &durable);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, GOLDEN);
        assert_eq!(decode(&bytes), Ok((member, durable)));
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let (member, durable) = example();
        let bytes = encode(&member, &durable);
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            decode(&damaged).expect_err("a flipped bit");
        }
        for length in 0..bytes.len() {
            decode(&bytes[..length]).expect_err("a cut");
        }
    }

    #[test]
    fn inconsistent_state_with_a_valid_checksum_is_rejected() {
        let (member, durable) = example();
        let ahead = Configuration { stamp: Stamp::new(8, 0).expect("a stamp"), ..durable.configuration.clone() };
        let impossible = Durable { configuration: ahead, ..durable };
        let refused = decode(&encode(&member, &impossible)).expect_err("ahead of its term");
        assert_eq!(refused, StateCorruption::Value { field: "configuration" });
    }
}
