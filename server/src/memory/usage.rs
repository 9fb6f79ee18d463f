//! Adds up the memory of a node's replicas.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The total of all [`Gauge`]s of a node.
#[derive(Debug, Default)]
pub(crate) struct Usage(AtomicU64);

impl Usage {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The memory of one replica. Dropping the gauge removes it from the total.
#[derive(Debug, Default)]
pub(crate) struct Gauge {
    total: Arc<Usage>,
    bytes: u64,
    /// The largest size that the replica would reach if it replayed its log.
    pub(crate) peak_bytes: u64,
}

impl Gauge {
    pub(crate) fn new(total: Arc<Usage>) -> Gauge {
        Gauge { total, bytes: 0, peak_bytes: 0 }
    }

    /// A new gauge that belongs to the same total.
    pub(crate) fn new_sibling(&self) -> Gauge {
        Gauge::new(Arc::clone(&self.total))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn set(&mut self, bytes: u64) {
        if bytes != self.bytes {
            self.total.0.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            self.bytes = bytes;
            self.peak_bytes = self.peak_bytes.max(bytes);
        }
    }
}

impl Drop for Gauge {
    fn drop(&mut self) {
        self.set(0);
    }
}
