//! The frames of a call and its reply. The payload of each frame is the application's data.
//!
//! Many small calls and replies can share one frame, which is called a *batch*.

use super::frame::{Frame, FrameError, FrameKind};
use crate::call::{CallId, Operation, Response};
use crate::request::{
    Applied, Limit, NotProposed, Overload, ProposeError, ReadAnswer, ReadError, ReadMode, Unavailable, Unknown,
};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant, LogIndex, NodeId, Term};
use std::time::Duration;

/// The kind of a batch's frame. Its empty body distinguishes it from a single call.
pub(crate) const CALL_BATCH_KIND: FrameKind = FrameKind::Call;
/// Maximum size of the data of a call or a reply in a batch. Larger data would gain little for its additional copy.
pub(crate) const BATCHED_BYTES_MAX: usize = 1 << 10;
/// Maximum size of a response that is sent in [parts](ReplyPart).
pub(crate) const RESPONSE_BYTES_MAX: usize = 512 << 20;
/// The code of [`Response::TooLarge`], which each [`ReplyPart`] also has.
const TOO_LARGE: u64 = 14;

/// The limits, in the order of their codes.
const LIMITS: [Limit; 9] = [
    Limit::Mailbox,
    Limit::MailboxBytes,
    Limit::Proposals,
    Limit::LogMemory,
    Limit::Reads,
    Limit::Compactions,
    Limit::Moves,
    Limit::Surveys,
    Limit::Uncommitted,
];

/// Appends a call or a reply to the payload of a batch.
pub(crate) fn push_batched(batch: &mut Vec<u8>, Frame { kind, payload, body }: Frame<'_>) {
    let body_len = u8::try_from(body.len()).expect("a body has at most nine numbers");
    let [low, high] = u16::try_from(payload.len()).expect("only small data is batched").to_le_bytes();
    batch.extend_from_slice(&[kind as u8, body_len, low, high]);
    batch.extend_from_slice(body);
    batch.extend_from_slice(payload);
}

/// Returns the payload of a frame if that frame is a batch.
pub(crate) fn batch_of<'a>(frame: &Frame<'a>) -> Option<&'a [u8]> {
    (frame.kind == CALL_BATCH_KIND && frame.body.is_empty()).then_some(frame.payload)
}

/// Takes the first call or reply from the payload of a batch.
pub(crate) fn take_batched<'a>(batch: &mut &'a [u8]) -> Result<Frame<'a>, FrameError> {
    const INVALID: FrameError = FrameError::Body("a batch of calls is truncated or has another kind of frame");
    let (&[kind, body_len, low, high], rest) = batch.split_first_chunk().ok_or(INVALID)?;
    let kind = [FrameKind::Call, FrameKind::CallReply].into_iter().find(|known| *known as u8 == kind).ok_or(INVALID)?;
    let (body, rest) = rest.split_at_checked(body_len.into()).ok_or(INVALID)?;
    let (payload, rest) = rest.split_at_checked(u16::from_le_bytes([low, high]).into()).ok_or(INVALID)?;
    *batch = rest;
    Ok(Frame { kind, payload, body })
}

/// Returns the body of a call's frame.
pub(crate) fn encode_call(id: CallId, operation: Operation, times: CallTimes) -> [[u8; 8]; 6] {
    let code = match operation {
        Operation::Application => 0,
        Operation::Propose(_) => 1,
        Operation::Read(_, ReadMode::Index) => 2,
        Operation::Read(_, ReadMode::Lease) => 3,
        Operation::Read(_, ReadMode::Follower) => 4,
        Operation::Presence(_) => 5,
    };
    let group = operation.group().map_or(0, |group| group.0);

    [id.boot, id.number, code, group, times.remaining_nanos, times.sent.0].map(u64::to_le_bytes)
}

/// The fields that follow a call's operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallTimes {
    /// How long the caller still waits.
    pub(crate) remaining_nanos: u64,
    /// The sender's clock.
    pub(crate) sent: Instant,
}

pub(crate) fn read_call_times(body: &[u8]) -> Result<CallTimes, FrameError> {
    let [_, _, _, _, remaining_nanos, sent] = numbers(body)?;
    Ok(CallTimes { remaining_nanos, sent: Instant(sent) })
}

/// Returns the body of a frame that cancels a forwarded proposal. It looks like a call with the number zero.
pub(crate) fn encode_cancellation(id: CallId, group: GroupId) -> [[u8; 8]; 5] {
    [id.boot, 0, 0, group.0, id.number].map(u64::to_le_bytes)
}

pub(crate) fn read_cancellation(body: &[u8]) -> Option<(CallId, GroupId)> {
    let [boot, 0, 0, group, number] = numbers(body).ok()? else { return None };
    Some((CallId { boot, number }, GroupId(group)))
}

/// Two readings of the sender's clock, against which the receiver measures the delay of later calls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockSample {
    /// When the connection was dialled.
    pub(crate) dialled: Instant,
    pub(crate) sent: Instant,
}

impl ClockSample {
    pub(crate) const BYTES: usize = 48;

    /// Returns the body of a frame. Like a cancellation, it looks like a call with the number zero.
    pub(crate) fn encode(self) -> [[u8; 8]; Self::BYTES / 8] {
        [0, 0, 1, 0, self.dialled.0, self.sent.0].map(u64::to_le_bytes)
    }

    pub(crate) fn read(body: &[u8]) -> Option<ClockSample> {
        let [_, 0, 1, _, dialled, sent] = numbers(body).ok()? else { return None };
        Some(ClockSample { dialled: Instant(dialled), sent: Instant(sent) })
    }
}

/// Decodes the body of a call's frame.
pub(crate) fn read_call(body: &[u8]) -> Result<(CallId, Operation), FrameError> {
    let [boot, number, code, group] = numbers(body)?;
    let operation = match code {
        0 => Operation::Application,
        1 => Operation::Propose(GroupId(group)),
        2 => Operation::Read(GroupId(group), ReadMode::Index),
        3 => Operation::Read(GroupId(group), ReadMode::Lease),
        4 => Operation::Read(GroupId(group), ReadMode::Follower),
        5 => Operation::Presence(GroupId(group)),
        _ => return Err(FrameError::Body("a call has an unknown operation")),
    };
    Ok((CallId { boot, number }, operation))
}

/// Returns the body of a reply's frame. The payload is [`Response::data`].
pub(crate) fn encode_reply(id: CallId, response: &Response) -> [[u8; 8]; 5] {
    let [code, first, second] = match *response {
        Response::Unknown => [0, 0, 0],
        Response::Application(_) => [1, 0, 0],
        Response::Proposed(Ok(Applied { index, term, .. })) => [2, index.0, term.0],
        Response::Read(Ok(ReadAnswer { index, .. })) => [3, index.0, 0],
        Response::QueueFull { retry_after } => [10, nanos(retry_after), 0],
        Response::NoReceiver => [11, 0, 0],
        Response::ShuttingDown => [12, 0, 0],
        Response::Dropped => [13, 0, 0],
        Response::TooLarge { bytes, bytes_max } => [TOO_LARGE, bytes as u64, bytes_max as u64],
        Response::Discarded => [15, 0, 0],
        Response::Proposed(Err(error)) => encode_propose_error(error),
        Response::Read(Err(error)) => encode_read_error(error),
    };
    [id.boot, id.number, code, first, second].map(u64::to_le_bytes)
}

/// Decodes a reply's frame. A code from a later release is read as [`Response::Unknown`].
pub(crate) fn read_reply(payload: &[u8], body: &[u8]) -> Result<(CallId, Response), FrameError> {
    let [boot, number, code, first, second] = numbers(body)?;
    Ok((CallId { boot, number }, read_response([code, first, second], Bytes::copy_from_slice(payload))))
}

/// One of the frames of a reply whose data exceeds the sender's `entry_bytes_max`. Its body extends that of
/// [`Response::TooLarge`], which is the result for a caller of release 0.1.5.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyPart {
    pub(crate) id: CallId,
    /// The size of the whole response.
    pub(crate) bytes: usize,
    /// The position of the frame's payload in the response.
    pub(crate) offset: usize,
    /// The code and the values of the response.
    result: [u64; 3],
}

impl ReplyPart {
    pub(crate) fn encode(id: CallId, response: &Response, offset: usize, bytes_max: usize) -> [[u8; 8]; 9] {
        let too_large = Response::TooLarge { bytes: response.data().len(), bytes_max };
        let mut body = [(offset as u64).to_le_bytes(); 9];

        body[..5].copy_from_slice(&encode_reply(id, &too_large));
        body[6..].copy_from_slice(&encode_reply(id, response)[2..]);
        body
    }

    /// Returns `None` for any other reply, and for a part that lies outside of a valid response.
    #[inline]
    pub(crate) fn read(payload: &[u8], body: &[u8]) -> Option<ReplyPart> {
        let [boot, number, TOO_LARGE, bytes, _, offset, code, first, second] = numbers(body).ok()? else { return None };
        let is_valid = bytes <= RESPONSE_BYTES_MAX as u64 && offset.checked_add(payload.len() as u64)? <= bytes;

        let (id, result) = (CallId { boot, number }, [code, first, second]);
        is_valid.then_some(ReplyPart { id, bytes: bytes as usize, offset: offset as usize, result })
    }

    pub(crate) fn into_response(self, data: Bytes) -> Response {
        read_response(self.result, data)
    }
}

fn read_response([code, first, second]: [u64; 3], response: Bytes) -> Response {
    let index = LogIndex(first);
    match code {
        1 => Response::Application(response),
        2 => Response::Proposed(Ok(Applied { index, term: Term(second), response })),
        3 => Response::Read(Ok(ReadAnswer { index, response })),
        10 => Response::QueueFull { retry_after: Duration::from_nanos(first) },
        11 => Response::NoReceiver,
        12 => Response::ShuttingDown,
        13 => Response::Dropped,
        TOO_LARGE => Response::TooLarge { bytes: first as usize, bytes_max: second as usize },
        15 => Response::Discarded,
        _ => read_propose_error([code, first, second])
            .map(|error| Response::Proposed(Err(error)))
            .or_else(|| read_read_error([code, first, second]).map(|error| Response::Read(Err(error))))
            .unwrap_or(Response::Unknown),
    }
}

fn encode_propose_error(error: ProposeError) -> [u64; 3] {
    match error {
        ProposeError::NotProposed(reason) => match reason {
            NotProposed::NotLeader { leader } => [20, leader.map_or(0, |node| node.0), 0],
            NotProposed::Overloaded(overload) => encode_overload(21, overload),
            NotProposed::NoSuchGroup => [22, 0, 0],
            NotProposed::TooLarge { bytes, bytes_max } => [23, bytes as u64, bytes_max as u64],
            NotProposed::Transferring => [24, 0, 0],
            NotProposed::Superseded => [25, 0, 0],
            NotProposed::DiskFull => [26, 0, 0],
            NotProposed::WalFailed => [27, 0, 0],
            NotProposed::GroupFailed => [28, 0, 0],
            NotProposed::ShuttingDown => [29, 0, 0],
        },
        ProposeError::Unknown(reason) => match reason {
            Unknown::TimedOut => [40, 0, 0],
            Unknown::Stopped => [41, 0, 0],
            Unknown::WalFailed => [42, 0, 0],
            Unknown::LeaderChanged => [43, 0, 0],
            Unknown::GroupFailed => [44, 0, 0],
            Unknown::GroupRemoved => [45, 0, 0],
        },
    }
}

fn read_propose_error([code, first, second]: [u64; 3]) -> Option<ProposeError> {
    use ProposeError::{NotProposed as Rejected, Unknown as InDoubt};
    Some(match code {
        20 => Rejected(NotProposed::NotLeader { leader: read_node(first) }),
        21 => Rejected(NotProposed::Overloaded(read_overload(first, second)?)),
        22 => Rejected(NotProposed::NoSuchGroup),
        23 => Rejected(NotProposed::TooLarge { bytes: first as usize, bytes_max: second as usize }),
        24 => Rejected(NotProposed::Transferring),
        25 => Rejected(NotProposed::Superseded),
        26 => Rejected(NotProposed::DiskFull),
        27 => Rejected(NotProposed::WalFailed),
        28 => Rejected(NotProposed::GroupFailed),
        29 => Rejected(NotProposed::ShuttingDown),
        40 => InDoubt(Unknown::TimedOut),
        41 => InDoubt(Unknown::Stopped),
        42 => InDoubt(Unknown::WalFailed),
        43 => InDoubt(Unknown::LeaderChanged),
        44 => InDoubt(Unknown::GroupFailed),
        45 => InDoubt(Unknown::GroupRemoved),
        _ => return None,
    })
}

fn encode_read_error(error: ReadError) -> [u64; 3] {
    match error {
        ReadError::NotLeader { leader } => [60, leader.map_or(0, |node| node.0), 0],
        ReadError::NoCommitYet => [61, 0, 0],
        ReadError::LeasesOff => [62, 0, 0],
        ReadError::NoLease => [63, 0, 0],
        ReadError::LeaderChanged => [64, 0, 0],
        ReadError::TimedOut => [65, 0, 0],
        ReadError::Unavailable(reason) => match reason {
            Unavailable::Overloaded(overload) => encode_overload(70, overload),
            Unavailable::NoSuchGroup => [71, 0, 0],
            Unavailable::GroupFailed => [72, 0, 0],
            Unavailable::WalFailed => [73, 0, 0],
            Unavailable::Stopped => [74, 0, 0],
        },
    }
}

fn read_read_error([code, first, second]: [u64; 3]) -> Option<ReadError> {
    Some(match code {
        60 => ReadError::NotLeader { leader: read_node(first) },
        61 => ReadError::NoCommitYet,
        62 => ReadError::LeasesOff,
        63 => ReadError::NoLease,
        64 => ReadError::LeaderChanged,
        65 => ReadError::TimedOut,
        70 => Unavailable::Overloaded(read_overload(first, second)?).into(),
        71 => Unavailable::NoSuchGroup.into(),
        72 => Unavailable::GroupFailed.into(),
        73 => Unavailable::WalFailed.into(),
        74 => Unavailable::Stopped.into(),
        _ => return None,
    })
}

fn encode_overload(code: u64, Overload { limit, retry_after }: Overload) -> [u64; 3] {
    let position = LIMITS.iter().position(|known| *known == limit).expect("every limit has a code");
    [code, nanos(retry_after), position as u64]
}

fn read_overload(nanos: u64, limit: u64) -> Option<Overload> {
    Some(Overload { limit: *LIMITS.get(usize::try_from(limit).ok()?)?, retry_after: Duration::from_nanos(nanos) })
}

fn read_node(id: u64) -> Option<NodeId> {
    (id != 0).then_some(NodeId(id))
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Later versions may append fields.
fn numbers<const N: usize>(body: &[u8]) -> Result<[u64; N], FrameError> {
    let numbers = body.as_chunks().0.first_chunk::<N>();
    Ok(numbers.ok_or(FrameError::Body("a call or its reply is too short"))?.map(u64::from_le_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: CallId = CallId { boot: 7, number: 9 };

    fn body<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
        numbers.into_iter().flat_map(u64::to_le_bytes).collect()
    }

    #[test]
    fn operations_have_the_documented_codes() {
        let read = |mode| Operation::Read(GroupId(5), mode);
        let operations = [
            Operation::Propose(GroupId(5)),
            read(ReadMode::Index),
            read(ReadMode::Lease),
            read(ReadMode::Follower),
            Operation::Presence(GroupId(5)),
        ];
        let times = CallTimes { remaining_nanos: 3, sent: Instant(4) };
        assert_eq!(read_call_times(&body([7, 9, 0, 0, 3, 4])), Ok(times));
        assert!(read_call_times(&body([7, 9, 0, 0])).is_err());

        for (code, operation) in (1..).zip(operations) {
            assert_eq!(encode_call(ID, operation, times).as_flattened(), body([7, 9, code, 5, 3, 4]));
            assert_eq!(read_call(&body([7, 9, code, 5])), Ok((ID, operation)));
        }
        assert_eq!(encode_call(ID, Operation::Application, times).as_flattened(), body([7, 9, 0, 0, 3, 4]));
        assert_eq!(read_call(&body([7, 9, 0, 0, 1])), Ok((ID, Operation::Application)));
        assert!(read_call(&body([7, 9, 6, 5])).is_err() && read_call(&body([7, 9, 1])).is_err());
    }

    #[test]
    fn a_batch_has_the_documented_layout_and_rejects_truncation() {
        let (call, mut batch) = (Frame { kind: FrameKind::Call, payload: &[7; 258], body: b"id" }, Vec::new());
        push_batched(&mut batch, call);
        assert_eq!(batch[..7], [22, 2, 2, 1, b'i', b'd', 7]);
        for length in 0..batch.len() {
            assert!(take_batched(&mut &batch[..length]).is_err(), "{length} bytes");
        }
        let reply = Frame { kind: FrameKind::CallReply, payload: &[], body: b"result" };
        push_batched(&mut batch, reply);
        let mut rest = &batch[..];
        assert_eq!([take_batched(&mut rest), take_batched(&mut rest)], [Ok(call), Ok(reply)]);
        assert!(rest.is_empty());
        assert!(take_batched(&mut &[FrameKind::Messages as u8, 0, 0, 0][..]).is_err());
    }

    #[test]
    fn every_known_reply_is_encoded_as_it_was_read() {
        let mut known = Vec::new();
        for code in 0..200 {
            let (id, response) = read_reply(b"data", &body([7, 9, code, 3, 8])).expect("the body is complete");
            let encoded = encode_reply(id, &response);
            assert_eq!(read_reply(response.data(), encoded.as_flattened()), Ok((ID, response.clone())));
            if response != Response::Unknown {
                assert_eq!(u64::from_le_bytes(encoded[2]), code);
                known.push(code);
            }
        }
        let documented = [1..=3, 10..=15, 20..=29, 40..=45, 60..=65, 70..=74];
        assert_eq!(known, documented.into_iter().flatten().collect::<Vec<_>>());
    }

    #[test]
    fn replies_keep_their_values() {
        let read = |numbers| read_reply(b"data", &body(numbers)).expect("the body is complete").1;
        let applied = Applied { index: LogIndex(3), term: Term(8), response: "data".into() };
        assert_eq!(read([7, 9, 2, 3, 8]), Response::Proposed(Ok(applied)));
        let overload = Overload { limit: Limit::Uncommitted, retry_after: Duration::from_nanos(3) };
        let rejected = |reason| Response::Proposed(Err(ProposeError::NotProposed(reason)));
        assert_eq!(read([7, 9, 21, 3, 8]), rejected(NotProposed::Overloaded(overload)));
        assert_eq!(read([7, 9, 20, 0, 0]), rejected(NotProposed::NotLeader { leader: None }));
        assert_eq!(read([7, 9, 21, 3, 9]), Response::Unknown);
    }
}
