//! Streams the response to a watch call. A copy of the configuration for each of many slow readers would use memory that the
//! member needs, so the bytes are read in chunks from the shared history. If the configuration leaves the history before a slow
//! reader has finished, the call is aborted and the client retries.

use super::configuration::Stamp;
use super::history::History;
use super::wire::operator::WatchReply;
use bytes::{BufMut, Bytes, BytesMut};
use http_body::{Body, Frame};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::codegen::http::{HeaderMap, HeaderValue};

/// Maximum number of bytes copied at a time.
const CHUNK_BYTES: usize = 16 << 10;
/// The protobuf field number of `WatchReply.config`.
const CONFIG_FIELD: u32 = 3;

/// A framed `WatchReply`, followed by the status trailer.
#[derive(Debug)]
pub(super) struct WatchBody {
    history: History,
    stamp: Stamp,
    /// The bytes that precede the configuration.
    head: Option<Bytes>,
    sent: usize,
    length: usize,
    has_ended: bool,
}

impl WatchBody {
    /// Returns `None` if the configuration is no longer in the history.
    pub(super) fn new(history: History, stamp: Stamp) -> Option<WatchBody> {
        let length = history.bytes(stamp)?.len();
        let Stamp { term, version } = stamp;
        let mut message = BytesMut::new();
        let empty = WatchReply { term: term.get(), version: version.get(), config: Bytes::new() };
        message.put_slice(&empty.encode_to_vec());
        encode_key(CONFIG_FIELD, WireType::LengthDelimited, &mut message);
        encode_varint(length as u64, &mut message);
        let mut head = BytesMut::new();
        // Not compressed.
        head.put_u8(0);
        head.put_u32(u32::try_from(message.len() + length).expect("a configuration has at most 4 MiB"));
        head.put_slice(&message);
        Some(WatchBody { history, stamp, head: Some(head.freeze()), sent: 0, length, has_ended: false })
    }
}

impl Body for WatchBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(head) = self.head.take() {
            return Poll::Ready(Some(Ok(Frame::data(head))));
        }
        if self.sent < self.length {
            let Some(bytes) = self.history.bytes(self.stamp) else {
                return Poll::Ready(Some(Err(Status::aborted(
                    "the configuration was replaced while it was being read; try again",
                ))));
            };
            let chunk = &bytes[self.sent..self.length.min(self.sent + CHUNK_BYTES)];
            self.sent += chunk.len();
            return Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(chunk)))));
        }
        if std::mem::replace(&mut self.has_ended, true) {
            return Poll::Ready(None);
        }
        let ok = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
        Poll::Ready(Some(Ok(Frame::trailers(ok))))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}
