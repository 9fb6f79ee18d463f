//! Free loopback addresses for the nodes of a test.
//!
//! No port is returned twice, either within a process or across concurrent test processes.

use crate::ports::{BLOCK, HIGHEST, LOWEST, free_runs, is_free};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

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

/// Allocates `count` ranges of `length` consecutive free ports, and returns the first address of each range.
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

/// Returns `count` base ports for nodes that derive their ports by adding `offsets`. All derived ports are allocated.
///
/// # Panics
///
/// Panics if the host has too few free ports, or if an offset is not a multiple of 100.
#[must_use]
#[track_caller]
pub fn free_ports_with_offsets(count: usize, offsets: &[u16]) -> Vec<u16> {
    assert!(offsets.iter().all(|offset| offset.is_multiple_of(BLOCK)), "each offset must be a multiple of {BLOCK}");
    let offset_max = offsets.iter().copied().max().unwrap_or(0);

    for start in (LOWEST..HIGHEST - offset_max).step_by(BLOCK.into()) {
        let guards = offsets.iter().map(|offset| TcpListener::bind((Ipv4Addr::LOCALHOST, start + offset)).ok());
        let Some(guards) = guards.collect::<Option<Vec<_>>>() else { continue };

        let is_usable = |port: &u16| offsets.iter().all(|offset| is_free(port + offset));
        let ports: Vec<u16> = (start + 1..start + BLOCK).filter(is_usable).take(count).collect();
        if ports.len() == count {
            // The blocks stay reserved until the process exits.
            guards.leak();
            return ports;
        }
    }

    panic!("the host has too few free ports");
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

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

    #[test]
    fn derived_ports_are_not_allocated_again() {
        let block_of = |port: u16| port / BLOCK;

        // Each of these ranges takes a whole block.
        let mut blocks: BTreeSet<u16> =
            free_port_ranges(10, BLOCK - 1).iter().map(|first| block_of(first.port())).collect();

        let offsets = [0, 100, 11_000];
        for _ in 0..3 {
            let ports = free_ports_with_offsets(3, &offsets);
            assert_eq!(ports.len(), 3);
            assert!(offsets.iter().all(|offset| blocks.insert(block_of(ports[0] + offset))), "{ports:?}");
        }
    }
}
