//! Limits the resources that accepted connections can use before they present a valid certificate.

use raftyard_raft::Instant;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

/// Maximum number of handshakes in progress. Above this limit the oldest connection is closed, so that idle connections
/// cannot lock out a peer.
const WAITING_MAX: usize = 128;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of key exchanges that an address may waste within `WASTED_FOR`. Further connections from that address
/// are closed immediately.
const WASTED_MAX: usize = 16;
const WASTED_FOR: Duration = Duration::from_secs(1);
/// Maximum number of wasted key exchanges that are tracked, across all addresses.
const REMEMBERED_MAX: usize = 1024;

/// Tracks unauthenticated connections. Both queues are ordered oldest first.
pub(super) struct UnauthenticatedConnections<C> {
    waiting: VecDeque<(Instant, C)>,
    wasted: VecDeque<(Instant, IpAddr)>,
}

impl<C: PartialEq> UnauthenticatedConnections<C> {
    pub(super) const fn new() -> UnauthenticatedConnections<C> {
        UnauthenticatedConnections { waiting: VecDeque::new(), wasted: VecDeque::new() }
    }

    /// Whether a new connection may start its handshake.
    pub(super) fn admit(&mut self, now: Instant, connection: C, from: IpAddr) -> bool {
        while self.wasted.pop_front_if(|(at, _)| now.since(*at) >= WASTED_FOR).is_some() {}
        let admits = self.wasted.iter().filter(|(_, by)| *by == from).count() < WASTED_MAX;
        if admits {
            self.waiting.push_back((now.after(HANDSHAKE_TIMEOUT), connection));
        }
        admits
    }

    /// Stops tracking a connection that has authenticated or closed.
    pub(super) fn remove(&mut self, connection: &C) {
        self.waiting.retain(|(_, waiting)| waiting != connection);
    }

    pub(super) fn note_wasted(&mut self, now: Instant, from: IpAddr) {
        if self.wasted.len() == REMEMBERED_MAX {
            self.wasted.pop_front();
        }
        self.wasted.push_back((now, from));
    }

    /// The next connection to close.
    pub(super) fn poll_expired(&mut self, now: impl FnOnce() -> Instant) -> Option<C> {
        let crowded = self.waiting.len() > WAITING_MAX;
        self.waiting.pop_front_if(|(until, _)| crowded || *until <= now()).map(|(_, connection)| connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(1);

    #[test]
    fn excess_connections_evict_the_oldest_and_the_rest_time_out() {
        let mut unauthenticated = UnauthenticatedConnections::new();
        assert!((0..=WAITING_MAX).all(|connection| unauthenticated.admit(NOW, connection, [127, 0, 0, 1].into())));
        assert_eq!([(); 2].map(|()| unauthenticated.poll_expired(|| NOW)), [Some(0), None]);
        unauthenticated.remove(&1);
        assert_eq!(unauthenticated.poll_expired(|| NOW.after(HANDSHAKE_TIMEOUT)), Some(2));
    }

    #[test]
    fn only_the_address_that_wastes_key_exchanges_is_throttled() {
        let (mut unauthenticated, [bad, good]) =
            (UnauthenticatedConnections::new(), [1, 2].map(|host| IpAddr::from([127, 0, 0, host])));
        (0..WASTED_MAX).for_each(|_| unauthenticated.note_wasted(NOW, bad));
        assert!(!unauthenticated.admit(NOW, 1, bad) && unauthenticated.admit(NOW, 2, good));
        assert!(unauthenticated.admit(NOW.after(WASTED_FOR), 3, bad));
    }
}
