//! Free loopback addresses for the nodes of a test.
//!
//! No port is returned twice, either within a process or across concurrent test processes.

use crate::ports::{free_runs, is_free};
use std::net::SocketAddr;

/// Returns a loopback address whose port is free.
///
/// # Panics
///
/// Panics if the host has no free port.
#[must_use]
#[track_caller]
pub fn free_address() -> SocketAddr {
    free_addresses(1)[0]
}

/// Returns `count` loopback addresses whose ports are free.
///
/// # Panics
///
/// Panics if the host has too few free ports.
#[must_use]
#[track_caller]
pub fn free_addresses(count: usize) -> Vec<SocketAddr> {
    free_port_ranges(count, 1)
}

/// Allocates `count` ranges of `length` consecutive free ports, and returns the first address of each range. A node needs
/// one port per core.
///
/// # Panics
///
/// Panics if the host has too few free ports, or if `length` is 100 or more.
#[must_use]
#[track_caller]
pub fn free_port_ranges(count: usize, length: u16) -> Vec<SocketAddr> {
    let count = u16::try_from(count).expect("a host has at most 65,535 ports");
    free_runs(count, length).expect("the host has enough free ports")
}

/// Returns whether a loopback port is free. Unlike a listener, the check cannot leave the port busy in a forked process.
#[must_use]
pub fn is_port_free(port: u16) -> bool {
    is_free(port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    #[test]
    fn ranges_are_free_and_never_overlap() {
        let ranges = [free_port_ranges(20, 4), free_port_ranges(20, 4)].concat();
        let ports: BTreeSet<u16> = ranges.iter().flat_map(|first| first.port()..first.port() + 4).collect();
        assert_eq!(ports.len(), 160);
        assert!(!ports.contains(&free_address().port()));
        for port in ports {
            TcpListener::bind((ranges[0].ip(), port)).expect("the port is free");
        }
    }
}
