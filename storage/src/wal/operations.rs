//! Tracks the operations that a running log has issued, and their purposes.

use crate::format::BatchSeq;
use crate::io::{IoId, IoOp, SegmentNumber};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;

/// The purpose of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The write of a batch.
    Batch { sequence: BatchSeq, segment: SegmentNumber },
    /// A step in preparing the next segment.
    Next,
    /// A step in preparing a reserve file.
    Reserve,
    /// Zero-filling a chunk of the active segment.
    Zero,
    /// The fsync of that chunk.
    SyncZeroes,
    /// Opening a segment's file to read from it.
    Open { segment: u32 },
    /// A read from a segment.
    Read { read: u64 },
    /// Closing or removing a file that the log no longer needs.
    Discard,
}

/// The operations that have not completed yet.
#[derive(Debug)]
pub(crate) struct Operations {
    /// The operations that the caller has not taken yet.
    outbox: VecDeque<(IoId, IoOp)>,
    /// The purpose of each operation, whether or not it is still in the outbox.
    purposes: FxHashMap<IoId, Purpose>,
    next: IoId,
}

impl Operations {
    pub(crate) fn new() -> Operations {
        Operations { outbox: VecDeque::new(), purposes: FxHashMap::default(), next: IoId(1) }
    }

    pub(crate) fn issue(&mut self, purpose: Purpose, op: IoOp) {
        let id = self.next;
        self.next = IoId(id.0 + 1);
        self.purposes.insert(id, purpose);
        self.outbox.push_back((id, op));
    }

    /// Whether the caller has taken all operations.
    pub(crate) fn are_taken(&self) -> bool {
        self.outbox.is_empty()
    }

    pub(crate) fn take(&mut self) -> Option<(IoId, IoOp)> {
        self.outbox.pop_front()
    }

    /// Notes that an operation has completed, and returns its purpose.
    ///
    /// # Panics
    /// Panics if no operation with that id is in flight.
    pub(crate) fn complete(&mut self, id: IoId) -> Purpose {
        self.purposes.remove(&id).expect("the device completes each operation exactly once")
    }

    pub(crate) fn is_in_flight(&self, purpose: Purpose) -> bool {
        self.purposes.values().any(|known| *known == purpose)
    }

    /// Returns the oldest operation that changes the disk.
    pub(crate) fn oldest_change(&self) -> Option<IoId> {
        let is_read = |purpose: &Purpose| matches!(purpose, Purpose::Open { .. } | Purpose::Read { .. });
        self.purposes.iter().filter(|(_, purpose)| !is_read(purpose)).map(|(id, _)| *id).min()
    }

    pub(crate) fn is_reading(&self) -> bool {
        self.purposes.values().any(|purpose| matches!(purpose, Purpose::Read { .. }))
    }

    pub(crate) fn is_writing_batches(&self) -> bool {
        self.purposes.values().any(|purpose| matches!(purpose, Purpose::Batch { .. }))
    }

    /// Cancels the operations that the caller has not taken yet, except for reads and the opens that they need. Calls
    /// `cancelled` with the sequence number of each batch whose write is cancelled.
    pub(crate) fn cancel_writes(&mut self, mut cancelled: impl FnMut(BatchSeq)) {
        let purposes = &mut self.purposes;
        self.outbox.retain(|(id, _)| match purposes[id] {
            Purpose::Open { .. } | Purpose::Read { .. } => true,
            purpose => {
                purposes.remove(id);
                if let Purpose::Batch { sequence, .. } = purpose {
                    cancelled(sequence);
                }
                false
            }
        });
    }
}
