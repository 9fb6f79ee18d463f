//! Finds free ports for the nodes, and ranges of consecutive ports for tests.

use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::{Mutex, PoisonError};

/// The range of candidate ports, which is above the ports of well-known services.
pub(super) const LOWEST: u16 = 12_000;
pub(super) const HIGHEST: u16 = 32_000;
/// The size of a block of ports. A process reserves a block for its lifetime by listening on the block's first port.
pub(super) const BLOCK: u16 = 100;

/// A reserved block of ports. The ports below `next` have been allocated.
struct Block {
    next: u16,
    end: u16,
    _guard: TcpListener,
}

/// Allocates `cores` consecutive free ports for each of `nodes` nodes, and returns each node's first address. No port
/// is allocated twice, either within a process or across concurrent processes. An unrelated program can still take a
/// port before a node binds it, in which case opening the node fails.
pub(super) fn free_runs(nodes: u16, cores: u16) -> io::Result<Vec<SocketAddr>> {
    static BLOCKS: Mutex<Vec<Block>> = Mutex::new(Vec::new());
    if cores >= BLOCK {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{cores} consecutive ports were requested, but the maximum is {}", BLOCK - 1),
        ));
    }
    let mut blocks = BLOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut runs = Vec::new();
    while runs.len() < usize::from(nodes) {
        let Some(block) = blocks.last_mut().filter(|block| block.end - block.next >= cores) else {
            blocks.push(free_block()?);
            continue;
        };
        let first = block.next;
        if let Some(taken) = (first..first + cores).rev().find(|port| !is_free(*port)) {
            block.next = taken + 1;
        } else {
            block.next = first + cores;
            runs.push(SocketAddr::from((Ipv4Addr::LOCALHOST, first)));
        }
    }
    Ok(runs)
}

fn free_block() -> io::Result<Block> {
    // Processes that start at the same time begin their search at different blocks.
    let count = u32::from((HIGHEST - LOWEST) / BLOCK);
    let first = std::process::id().wrapping_mul(79) % count;
    let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);
    let outgoing = outgoing_ports();
    // Use the ephemeral port range only as a last resort. A node that dials a peer before the peer is up could get the
    // peer's port as its source port, and would then connect to itself.
    for among_outgoing in [false, true] {
        for step in 0..count {
            let start = LOWEST + ((first + step) % count) as u16 * BLOCK;
            let end = start + BLOCK;
            if (start <= outgoing.1 && end > outgoing.0) != among_outgoing {
                continue;
            }
            match TcpListener::bind((Ipv4Addr::LOCALHOST, start)) {
                Ok(guard) => return Ok(Block { next: start + 1, end, _guard: guard }),
                Err(error) => last_error = error,
            }
        }
    }
    Err(last_error)
}

/// The bounds of the ephemeral port range, which the system uses for outgoing connections.
fn outgoing_ports() -> (u16, u16) {
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut numbers = text.split_whitespace().map_while(|number| number.parse().ok());
    numbers.next().zip(numbers.next()).unwrap_or((32_768, 60_999))
}

pub(super) fn is_free(port: u16) -> bool {
    probe(port).is_ok()
}

/// Binds a socket as a listener would, but does not listen. A process that another thread forks holds a copy of the socket
/// until it calls `exec`, and a listening copy would keep the port busy after the probe.
pub(super) fn probe(port: u16) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
    Ok(socket)
}
