//! One frame: a fixed header, then `payload` (entry data, raw) and `body` (everything else).
//!
//! The payload comes first so that a sender copies entry data straight into its send buffer and appends the body when
//! it is complete. Layout of the header, little-endian: magic 4, version 1, kind 1, header check 2, payload length 4,
//! body length 4, CRC32C 4 (over the whole frame with this field zero). The header has a separate checksum. Without it,
//! after a corrupt length, the receiver would wait for bytes that never come, and process no other frame meanwhile.

use super::shared::SharedEntries;
use raftyard_storage::checksum::append_known;

/// The version in the header of every frame. A connection that uses a different version is closed.
pub(super) const FRAME_VERSION: u8 = 5;

/// Bytes of a frame's header.
pub const HEADER_BYTES: usize = 20;

const MAGIC: [u8; 4] = *b"RYDF";
const CHECK_AT: usize = 6;
const CRC_AT: usize = 16;

/// The kind of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// The dialling core introduces itself.
    Hello = 1,
    /// The accepting core agrees to the connection.
    Welcome = 2,
    /// The accepting core rejects the connection, with a reason.
    Refusal = 3,
    /// A batch of protocol messages.
    Messages = 4,
    /// Starts a snapshot transfer.
    SnapshotBegin = 5,
    /// A chunk of the snapshot.
    SnapshotChunk = 6,
    /// All chunks were sent.
    SnapshotEnd = 7,
    /// The sender has aborted the transfer.
    SnapshotAbort = 8,
    /// The receiver reports on the transfer.
    SnapshotAnswer = 9,
    /// A node has lost its replica of a group and asks for a replacement.
    ReplacementRequest = 10,
    /// The leader's reply to a replacement request.
    ReplacementAnswer = 11,
    /// The heartbeats of all cores of a node. They replace the individual heartbeats of coalesced groups. On a message
    /// connection, a frame of this kind is a receipt.
    Heartbeats = 12,
    /// A leader's core asks to coalesce groups, which means to replace their individual heartbeats with the heartbeats
    /// between the two cores. With a [shorter body](super::NoticeHead), the frame has commit notices.
    CoalesceRequest = 13,
    /// A follower's core accepts a coalescing request, or confirms commit notices.
    CoalesceAnswer = 14,
    /// A group is on another core of the sender's node.
    Redirect = 15,
    /// How far replicas have applied their logs.
    ApplyReports = 16,
    /// A leader asks for the checksum of a member's state.
    ChecksumRequest = 20,
    /// The member's reply.
    ChecksumReply = 21,
    /// A forwarded request, or a call from the application.
    Call = 22,
    /// The reply to a call.
    CallReply = 23,
    /// Shows that a connection still delivers. It is empty, and travels in both directions.
    Keepalive = 24,
}

/// A complete frame whose checksum matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// Its kind.
    pub kind: FrameKind,
    /// The bulk data of the frame, such as the data of entries.
    pub payload: &'a [u8],
    /// The remaining fields of the frame.
    pub body: &'a [u8],
}

/// The reason why received bytes are not a valid frame. The connection is closed, because the bytes that follow cannot be
/// trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The bytes are not from a Raftyard peer.
    #[error("the other end is not a Raftyard peer: its data does not start with a frame's magic number")]
    Magic,
    /// The bytes are a TLS record.
    #[error("the other end speaks TLS, and this end doesn't: configure certificates on this node and enable TLS")]
    Tls,
    /// The peer has another frame layout.
    #[error(
        "the other end uses frame layout {found}, but this node uses layout {FRAME_VERSION}: upgrade one release at a \
         time, or stop all nodes and then upgrade them"
    )]
    Version {
        /// The version found.
        found: u8,
    },
    /// An unknown kind of frame.
    #[error("unknown kind of frame: {found}")]
    Kind {
        /// The kind found.
        found: u8,
    },
    /// The frame is longer than allowed.
    #[error("a frame has {bytes} bytes, but at most {bytes_max} are allowed")]
    TooLarge {
        /// Its size.
        bytes: u64,
        /// The limit.
        bytes_max: usize,
    },
    /// The checksum doesn't match.
    #[error("a frame's checksum doesn't match: the data was corrupted in transit")]
    Checksum,
    /// The body can't be read.
    #[error("a frame's body can't be read: {0}")]
    Body(&'static str),
}

/// Reserves space for a header at the end of `out` and returns where the frame starts.
pub fn start_frame(out: &mut Vec<u8>) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    start
}

/// Completes the frame that starts at `start` by appending `body` and filling in the header. The frame must already contain
/// its payload.
pub fn finish_frame(out: &mut Vec<u8>, start: usize, kind: FrameKind, body: &[u8]) {
    finish_shared_frame(out, start, kind, &SharedEntries::default(), 0, &[body]);
}

/// Like [`finish_frame`], but `shared_bytes` bytes of the payload are in `shared` instead of `out`, and the body
/// consists of several parts.
pub(super) fn finish_shared_frame(
    out: &mut Vec<u8>,
    start: usize,
    kind: FrameKind,
    shared: &SharedEntries,
    shared_bytes: usize,
    body: &[&[u8]],
) {
    let payload_len = out.len() - start - HEADER_BYTES + shared_bytes;
    body.iter().for_each(|part| out.extend_from_slice(part));
    let body_len = body.iter().map(|part| part.len()).sum();
    let header = &mut out[start..start + HEADER_BYTES];
    header[0..4].copy_from_slice(&MAGIC);
    header[4] = FRAME_VERSION;
    header[5] = kind as u8;
    header[8..12].copy_from_slice(&len_u32(payload_len).to_le_bytes());
    header[12..16].copy_from_slice(&len_u32(body_len).to_le_bytes());
    let check = header_check(header);
    header[CHECK_AT..CHECK_AT + 2].copy_from_slice(&check.to_le_bytes());
    header[CRC_AT..].fill(0);
    let crc = shared.checksum_from(out, start);
    out[start + CRC_AT..start + HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
}

impl<'a> Frame<'a> {
    /// Reads the frame at the start of `bytes`. Returns the frame and its length, or `None` if the frame is incomplete. An
    /// invalid header fails immediately, so no memory is allocated for the lengths that it claims.
    ///
    /// # Errors
    /// Fails if the frame is invalid. The rest of the stream cannot be trusted after that.
    pub fn parse(bytes: &'a [u8], bytes_max: usize) -> Result<Option<(Frame<'a>, usize)>, FrameError> {
        Frame::parse_with(bytes, bytes_max, None)
    }

    /// Like [`parse`](Frame::parse). The caller may pass the CRC32C that it has computed over the frame's payload.
    pub(super) fn parse_with(
        bytes: &'a [u8],
        bytes_max: usize,
        payload_checksum: Option<u32>,
    ) -> Result<Option<(Frame<'a>, usize)>, FrameError> {
        let Some(header) = bytes.first_chunk::<HEADER_BYTES>() else {
            return check_start(bytes).map(|()| None);
        };
        check_start(header)?;
        if header_check(header) != u16::from_le_bytes([header[CHECK_AT], header[CHECK_AT + 1]]) {
            return Err(FrameError::Checksum);
        }
        let kind = kind_of(header[5])?;
        let payload_len = read_u32(header, 8);
        let body_len = read_u32(header, 12);
        let len = HEADER_BYTES as u64 + u64::from(payload_len) + u64::from(body_len);
        if len > bytes_max as u64 {
            return Err(FrameError::TooLarge { bytes: len, bytes_max });
        }
        let len = len as usize;
        let Some(frame) = bytes.get(..len) else { return Ok(None) };
        let mut crc = crc32c::crc32c(&frame[..CRC_AT]);
        crc = crc32c::crc32c_append(crc, &[0; 4]);
        let (payload, body) = frame[HEADER_BYTES..].split_at(payload_len as usize);
        crc = match payload_checksum {
            Some(known) => crc32c::crc32c_append(append_known(crc, payload.len(), 0, known), body),
            None => crc32c::crc32c_append(crc, &frame[HEADER_BYTES..]),
        };
        if crc != read_u32(header, CRC_AT) {
            return Err(FrameError::Checksum);
        }
        Ok(Some((Frame { kind, payload, body }, len)))
    }
}

/// Rejects bytes of another protocol or version as early as possible, even if the header is incomplete.
fn check_start(bytes: &[u8]) -> Result<(), FrameError> {
    let seen = bytes.len().min(MAGIC.len());
    if bytes[..seen] != MAGIC[..seen] {
        // A TLS alert or handshake record (RFC 8446, section 5.1).
        return Err(if matches!(bytes, [21 | 22, 3, ..]) { FrameError::Tls } else { FrameError::Magic });
    }
    match bytes.get(4) {
        Some(&found) if found != FRAME_VERSION => Err(FrameError::Version { found }),
        _ => Ok(()),
    }
}

/// The low half of the CRC32C of the header's first 16 bytes, without this field.
fn header_check(header: &[u8]) -> u16 {
    let crc = crc32c::crc32c_append(crc32c::crc32c(&header[..CHECK_AT]), &header[CHECK_AT + 2..CRC_AT]);
    crc as u16
}

fn kind_of(byte: u8) -> Result<FrameKind, FrameError> {
    match byte {
        1 => Ok(FrameKind::Hello),
        2 => Ok(FrameKind::Welcome),
        3 => Ok(FrameKind::Refusal),
        4 => Ok(FrameKind::Messages),
        5 => Ok(FrameKind::SnapshotBegin),
        6 => Ok(FrameKind::SnapshotChunk),
        7 => Ok(FrameKind::SnapshotEnd),
        8 => Ok(FrameKind::SnapshotAbort),
        9 => Ok(FrameKind::SnapshotAnswer),
        10 => Ok(FrameKind::ReplacementRequest),
        11 => Ok(FrameKind::ReplacementAnswer),
        12 => Ok(FrameKind::Heartbeats),
        13 => Ok(FrameKind::CoalesceRequest),
        14 => Ok(FrameKind::CoalesceAnswer),
        15 => Ok(FrameKind::Redirect),
        16 => Ok(FrameKind::ApplyReports),
        20 => Ok(FrameKind::ChecksumRequest),
        21 => Ok(FrameKind::ChecksumReply),
        22 => Ok(FrameKind::Call),
        23 => Ok(FrameKind::CallReply),
        24 => Ok(FrameKind::Keepalive),
        found => Err(FrameError::Kind { found }),
    }
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn len_u32(len: usize) -> u32 {
    u32::try_from(len).expect("frame_bytes_max is below 4 GiB, and a frame is cut before it grows past it")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(payload: &[u8], body: &[u8]) -> Vec<u8> {
        let mut out = b"before".to_vec();
        let start = start_frame(&mut out);
        out.extend_from_slice(payload);
        finish_frame(&mut out, start, FrameKind::Messages, body);
        out.split_off(start)
    }

    #[test]
    fn a_frame_parses_only_when_complete() {
        let bytes = frame(b"payload", b"body");
        for cut in 0..bytes.len() {
            assert_eq!(Frame::parse(&bytes[..cut], 1024), Ok(None), "cut at {cut}");
        }
        let (frame, len) = Frame::parse(&bytes, 1024).unwrap().unwrap();
        assert_eq!((frame.kind, frame.payload, frame.body), (FrameKind::Messages, &b"payload"[..], &b"body"[..]));
        assert_eq!(len, bytes.len());
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let good = frame(b"payload", b"body");
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            // The error comes at once even if the flipped bit makes the frame longer: the receiver must not wait for
            // bytes that never come.
            assert!(Frame::parse(&bad, 1 << 30).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn an_oversized_frame_is_rejected_from_its_header() {
        let mut bytes = frame(b"", b"");
        bytes[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
        let check = header_check(&bytes);
        bytes[CHECK_AT..CHECK_AT + 2].copy_from_slice(&check.to_le_bytes());
        assert_eq!(
            Frame::parse(&bytes, 1024),
            Err(FrameError::TooLarge { bytes: u64::from(u32::MAX) + HEADER_BYTES as u64, bytes_max: 1024 })
        );
    }

    #[test]
    fn another_protocol_is_rejected_at_its_first_byte() {
        assert_eq!(Frame::parse(b"G", 1024), Err(FrameError::Magic));
    }
}
