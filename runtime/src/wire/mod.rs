//! The bytes between two cores: frames, the handshake, and batches of protocol messages. See docs/internals/wire.md for
//! the layout. Everything that is read here comes from another host and must not be trusted before it is parsed.

mod apply_report;
mod batch;
pub(crate) mod call;
mod checksum;
mod commit_notice;
mod compact;
mod decoder;
mod drain_level;
mod frame;
mod handshake;
mod heartbeat;
mod pool;
pub(crate) mod read_check;
mod receipt;
mod redirect;
mod replacement;
mod shared;
mod snapshot;

pub(crate) use apply_report::ApplyReport;
pub(crate) use batch::{Batch, CompactMessage, LARGE_APPEND_BYTES};
pub use batch::{BatchReader, BatchWriter, format_descriptor};
pub(crate) use checksum::{ChecksumReply, ChecksumRequest};
pub use commit_notice::NoticeHead;
pub(crate) use commit_notice::{CommitNotice, EncodedNotice};
pub(crate) use compact::MessageHead;
pub(crate) use decoder::FrameBuffer;
pub use decoder::{Decoder, PartialFrame};
pub use drain_level::DrainLevel;
pub use frame::{Frame, FrameError, FrameKind, HEADER_BYTES, finish_frame, start_frame};
pub use handshake::{Hello, Introduction, Purpose, Refusal, WIRE_VERSION, WIRE_VERSION_MIN, Welcome};
pub use heartbeat::{Bucket, CoalescedGroup, CoreHeartbeat, HeartbeatPart};
pub(crate) use receipt::{RECEIPT_KIND, Receipt};
pub use redirect::Redirect;
pub use replacement::{ReplacementAnswer, ReplacementRequest};
pub use shared::SharedEntries;
pub use snapshot::{SnapshotAnswer, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId, TransferState};
