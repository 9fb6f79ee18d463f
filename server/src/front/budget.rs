//! Limits the memory that connections use.
//!
//! Each connection has a guaranteed allowance for requests and another for replies. A connection that needs more draws
//! from a shared pool. There is one pool for requests and one for replies, and each has the size `in_flight_bytes_max`.

use super::counters::Counters;
use crate::reply::Reply;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The bytes that a connection may always use, in each direction.
pub(crate) const ALLOWANCE_BYTES: usize = 64 << 10;

/// One connection's part of the pools, returned when this is dropped.
#[derive(Debug)]
pub(crate) struct Budget {
    pools: Arc<Counters>,
    pool_bytes: usize,
    request_bytes: usize,
    reply_bytes: usize,
}

impl Budget {
    pub(crate) fn new(pools: Arc<Counters>, pool_bytes: usize) -> Budget {
        Budget { pools, pool_bytes, request_bytes: 0, reply_bytes: 0 }
    }

    /// Sets the size of the connection's requests. Returns false and changes nothing if the pool lacks the capacity.
    pub(crate) fn set_requests(&mut self, bytes: usize) -> bool {
        let (old, new) = (self.request_bytes, pooled(bytes));
        let update = |used: usize| Some(used - old + new).filter(|used| *used <= self.pool_bytes);
        let fits = old == new || self.pools.in_flight_bytes.try_update(Relaxed, Relaxed, update).is_ok();
        if fits {
            self.request_bytes = new;
        }
        fits
    }

    /// Sets the size of the replies that the client has not read. This cannot fail, because the replies already exist.
    /// Returns whether there is capacity for more.
    pub(crate) fn set_replies(&mut self, bytes: usize) -> bool {
        // Replies beyond the share were already in flight when the share was reached. They consist mostly of values
        // that the groups hold anyway.
        let share = self.pool_bytes / 2;
        let new = pooled(bytes).min(share);
        if new != self.reply_bytes {
            self.pools.reply_bytes.fetch_add(new.wrapping_sub(self.reply_bytes), Relaxed);
            self.reply_bytes = new;
        }
        bytes <= ALLOWANCE_BYTES || (bytes < share && !self.is_over_limit())
    }

    /// Whether unread replies exceed their pool, and some of them are this connection's.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.reply_bytes > 0 && self.pools.reply_bytes.load(Relaxed) > self.pool_bytes
    }

    /// The reply to a request for which the pool has no capacity.
    pub(crate) fn refusal(&self) -> Reply {
        let max = self.pool_bytes;
        Reply::error(format!(
            "TRYAGAIN overloaded: more than {max} bytes of requests are in flight (in_flight_bytes_max)"
        ))
    }
}

fn pooled(bytes: usize) -> usize {
    if bytes > ALLOWANCE_BYTES { bytes } else { 0 }
}

impl Drop for Budget {
    fn drop(&mut self) {
        self.set_requests(0);
        self.set_replies(0);
    }
}
