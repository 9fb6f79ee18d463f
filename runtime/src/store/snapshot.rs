//! The snapshots of a store. The stream consists of the header's length (`u32`, little-endian), the header, and the data.

use super::SharedStore;
use crate::engine::{Engine, EngineSink};
use crate::group::SnapshotSource;
use bytes::Bytes;
use raftyard_raft::{Base, GroupId};
use std::sync::Arc;
use std::{fmt, io};

const LENGTH_BYTES: usize = size_of::<u32>();

/// A point-in-time copy of one group's data, with an optional header that describes it.
pub struct Snapshot {
    pub(super) header: Bytes,
    pub(super) data: Box<dyn SnapshotSource + Send>,
}

impl Snapshot {
    /// Maximum size of a header, and of a receiver's [reply](StoreSink::reply) to it.
    pub const HEADER_BYTES_MAX: usize = 32 << 10;

    /// Creates a snapshot with an empty header.
    pub fn new(data: impl SnapshotSource + Send + 'static) -> Snapshot {
        Snapshot { header: Bytes::new(), data: Box::new(data) }
    }

    /// Sets the header, which the receiver's [`Store::offer`](super::Store::offer) sees before any data is read. A header that is
    /// larger than [`HEADER_BYTES_MAX`](Snapshot::HEADER_BYTES_MAX) stops the sending replica.
    #[must_use]
    pub fn with_header(self, header: impl Into<Bytes>) -> Snapshot {
        Snapshot { header: header.into(), ..self }
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("header", &self.header).finish_non_exhaustive()
    }
}

/// A store's decision about a snapshot that it is offered.
#[non_exhaustive]
pub enum Offer {
    /// Receive the snapshot into this sink.
    Accept(Box<dyn StoreSink>),
    /// The store expects to accept a snapshot soon. The leader offers a new snapshot within about two seconds.
    Later,
    /// The store cannot use the snapshot. The node logs a warning, and the leader retries at growing intervals.
    Reject,
}

impl fmt::Debug for Offer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Offer::Accept(_) => "Accept",
            Offer::Later => "Later",
            Offer::Reject => "Reject",
        })
    }
}

/// Receives the data of a snapshot. The group's current data stays in use until [`finish`](StoreSink::finish), and a sink that is
/// dropped earlier must leave nothing behind.
pub trait StoreSink: Send {
    /// Returns a message for the sender's [`SnapshotSource::on_accepted`], such as a list of files that need not be sent. It is
    /// ignored if it is larger than [`Snapshot::HEADER_BYTES_MAX`]. The default is empty.
    fn reply(&self) -> Bytes {
        Bytes::new()
    }

    /// Receives the next chunk. The chunk boundaries may differ from those that the source produced.
    ///
    /// # Errors
    /// Return an error if the chunk cannot be stored.
    fn write(&mut self, chunk: &[u8]) -> io::Result<()>;

    /// Replaces the group's data with the snapshot, and its position with `base.position`, in one atomic write. Raftyard calls
    /// [`Store::sync`](super::Store::sync) afterwards.
    ///
    /// # Errors
    /// Return an error if the snapshot is invalid or cannot be stored.
    fn finish(self: Box<Self>, base: &Base) -> io::Result<()>;
}

/// The error with which a sink ends a transfer without stopping its replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Declined {
    #[error("the store has deferred the snapshot")]
    Later,
    #[error("the store has rejected the snapshot")]
    Rejected,
}

/// Produces the header as the first chunk, and then the data.
pub(super) struct WithHeader {
    header: Option<Bytes>,
    header_bytes: usize,
    data: Box<dyn SnapshotSource + Send>,
}

impl WithHeader {
    pub(super) fn new(Snapshot { header, data }: Snapshot) -> io::Result<WithHeader> {
        let (bytes, max) = (header.len(), Snapshot::HEADER_BYTES_MAX);
        if bytes > max {
            return Err(io::Error::other(format!(
                "the snapshot's header has {bytes} bytes, but at most {max} are allowed"
            )));
        }
        let header = [&(bytes as u32).to_le_bytes(), &header[..]].concat();
        Ok(WithHeader { header_bytes: header.len(), header: Some(header.into()), data })
    }
}

impl SnapshotSource for WithHeader {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        self.header.take().map_or_else(|| self.data.next(bytes_max), |header| Ok(Some(header)))
    }

    fn on_accepted(&mut self, reply: &[u8]) {
        self.data.on_accepted(reply);
    }

    fn header_bytes(&self) -> usize {
        self.header_bytes
    }
}

/// Collects the header, offers it to the store, and passes the data to the store's sink.
pub(super) struct OfferedSink {
    shared: Arc<SharedStore>,
    group: GroupId,
    header: Vec<u8>,
    sink: Option<Box<dyn StoreSink>>,
    /// The sink's reply. The sender has received it when the first data arrives.
    reply: Bytes,
}

impl OfferedSink {
    pub(super) fn new(shared: Arc<SharedStore>, group: GroupId) -> OfferedSink {
        OfferedSink { shared, group, header: Vec::new(), sink: None, reply: Bytes::new() }
    }

    fn offer_if_complete(&mut self) -> io::Result<()> {
        let Some((length, rest)) = self.header.split_first_chunk::<LENGTH_BYTES>() else { return Ok(()) };
        let length = u32::from_le_bytes(*length) as usize;
        if length > Snapshot::HEADER_BYTES_MAX {
            return Err(invalid_stream());
        }
        let Some((header, data)) = rest.split_at_checked(length) else { return Ok(()) };
        let mut sink = match self.shared.store.offer(self.group, header)? {
            Offer::Accept(sink) => sink,
            Offer::Later => return Err(io::Error::other(Declined::Later)),
            Offer::Reject => return Err(io::Error::other(Declined::Rejected)),
        };
        self.reply = Some(sink.reply()).filter(|reply| reply.len() <= Snapshot::HEADER_BYTES_MAX).unwrap_or_default();
        if !data.is_empty() {
            sink.write(data)?;
        }
        (self.sink, self.header) = (Some(sink), Vec::new());
        Ok(())
    }
}

impl EngineSink for OfferedSink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        let Some(sink) = &mut self.sink else {
            self.header.extend_from_slice(chunk);
            return self.offer_if_complete();
        };
        self.reply.clear();
        sink.write(chunk)
    }

    fn reply(&self) -> Bytes {
        self.reply.clone()
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        let writing = self.shared.begin_write();
        self.sink.ok_or_else(invalid_stream)?.finish(base)?;
        drop(writing);
        self.shared.sync()?;
        Ok(self.shared.engine(self.group, base.clone()))
    }
}

fn invalid_stream() -> io::Error {
    let problem = "the snapshot was not produced by a Store; all nodes of a group must use open_store, or none";
    io::Error::new(io::ErrorKind::InvalidData, problem)
}
