//! The memory that connections may use.
//!
//! Each connection has an allowance for requests and one for replies, whatever the others do. A connection that needs
//! more counts against a pool that all share: `in_flight_bytes_max` for requests, and as much again for replies.

use super::counters::Counters;
use crate::serve::reply::Reply;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// What a connection may always use, in each direction.
pub(in crate::serve) const ALLOWANCE_BYTES: usize = 64 << 10;

/// One connection's part of the pools, returned when this is dropped.
#[derive(Debug)]
pub(in crate::serve) struct Budget {
    pools: Arc<Counters>,
    pool_bytes: usize,
    request_bytes: usize,
    reply_bytes: usize,
}

impl Budget {
    pub(in crate::serve) fn new(pools: Arc<Counters>, pool_bytes: usize) -> Budget {
        Budget { pools, pool_bytes, request_bytes: 0, reply_bytes: 0 }
    }

    /// Sets the bytes of the connection's requests. False, and nothing changes, if the pool has no room for them.
    pub(in crate::serve) fn set_requests(&mut self, bytes: usize) -> bool {
        let (old, new) = (self.request_bytes, pooled(bytes));
        let update = |used: usize| Some(used - old + new).filter(|used| *used <= self.pool_bytes);
        let fits = old == new || self.pools.in_flight_bytes.fetch_update(Relaxed, Relaxed, update).is_ok();
        if fits {
            self.request_bytes = new;
        }
        fits
    }

    /// Sets the bytes of the replies that the client has not read. They exist already, so they can't be refused.
    /// Returns whether there is room for more.
    pub(in crate::serve) fn set_replies(&mut self, bytes: usize) -> bool {
        // What exceeds the share was under way when it was reached, and is mostly values that the groups hold anyway.
        let share = self.pool_bytes / 2;
        let new = pooled(bytes).min(share);
        if new != self.reply_bytes {
            self.pools.reply_bytes.fetch_add(new.wrapping_sub(self.reply_bytes), Relaxed);
            self.reply_bytes = new;
        }
        bytes <= ALLOWANCE_BYTES || (bytes < share && !self.is_overdrawn())
    }

    /// Whether unread replies exceed their pool, and some of them are this connection's.
    pub(in crate::serve) fn is_overdrawn(&self) -> bool {
        self.reply_bytes > 0 && self.pools.reply_bytes.load(Relaxed) > self.pool_bytes
    }

    /// The reply to a request that finds no room.
    pub(in crate::serve) fn refusal(&self) -> Reply {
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
