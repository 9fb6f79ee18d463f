//! Reports how much of a message connection its receiver has read, so that the sender can limit the bytes in flight.

use super::frame::{FrameError, FrameKind};

/// A receipt has the kind of a heartbeat frame, but travels on a message connection.
pub(crate) const RECEIPT_KIND: FrameKind = FrameKind::Heartbeats;

/// The body of a receipt frame. A field is zero if it is not used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Receipt {
    /// A position in the sender's message connection, which the receiver must confirm.
    pub(crate) marker: u64,
    /// The latest marker that the sender has received from the receiver.
    pub(crate) confirmed: u64,
}

impl Receipt {
    pub(crate) const fn encode(self) -> [[u8; 8]; 2] {
        [self.marker.to_le_bytes(), self.confirmed.to_le_bytes()]
    }

    /// Decodes a frame body. Later versions may append fields.
    pub(crate) fn read(body: &[u8]) -> Result<Receipt, FrameError> {
        let [marker, confirmed, ..] = body.as_chunks().0 else {
            return Err(FrameError::Body("a receipt is truncated"));
        };
        Ok(Receipt { marker: u64::from_le_bytes(*marker), confirmed: u64::from_le_bytes(*confirmed) })
    }
}
