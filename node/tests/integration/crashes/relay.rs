//! TCP relays between the nodes, each of which can be blocked. A core dials a port of this process, which forwards the bytes to
//! the target core. A blocked relay holds the bytes that it has read, and forwards them when it is unblocked. Handshake replies
//! travel back over the dialling connection and are never blocked.

use raftyard_runtime::wire::{Frame, Hello};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};

/// Size of the forwarding buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// The relay from all cores of one node to one core of another node.
struct Relay {
    from: usize,
    to: usize,
    core: u16,
    gate: Arc<Gate>,
}

#[derive(Default)]
struct Gate {
    blocked: Mutex<bool>,
    changed: Condvar,
}

/// All relays between the nodes of a cluster.
#[derive(Default)]
pub(crate) struct Relays(Vec<Relay>);

impl Relays {
    /// Adds relays from one node to each core of another node. The relays share the port `listen`.
    pub(crate) fn add(&mut self, (from, to): (usize, usize), cores: u16, listen: SocketAddr, target: SocketAddr) {
        let gates: Vec<Arc<Gate>> = (0..cores).map(|_| Arc::default()).collect();
        self.0.extend((0..).zip(&gates).map(|(core, gate)| Relay { from, to, core, gate: Arc::clone(gate) }));

        let listener = TcpListener::bind(listen).expect("a port that was free just now");
        std::thread::spawn(move || {
            for dialler in listener.incoming().flatten() {
                // If the target refuses the connection, approximate that by closing the accepted connection.
                if let (Some(core), Ok(listener)) = (dialled_core(&dialler), TcpStream::connect(target)) {
                    connect(&dialler, &listener, &gates[usize::from(core)]);
                }
            }
        });
    }

    /// Blocks the relays for which `which(from, to, core)` is true, and unblocks all others.
    pub(crate) fn block(&self, which: impl Fn(usize, usize, u16) -> bool) {
        for relay in &self.0 {
            *relay.gate.blocked.lock().expect("the lock is not poisoned") = which(relay.from, relay.to, relay.core);
            relay.gate.changed.notify_all();
        }
    }
}

impl Gate {
    fn wait(&self) {
        let blocked = self.blocked.lock().expect("the lock is not poisoned");
        drop(self.changed.wait_while(blocked, |blocked| *blocked).expect("the lock is not poisoned"));
    }
}

/// Peeks at the hello, which arrives in one piece over loopback.
fn dialled_core(dialler: &TcpStream) -> Option<u16> {
    let mut bytes = [0; 512];
    let length = dialler.peek(&mut bytes).ok()?;

    let (frame, _) = Frame::parse(&bytes[..length], length).ok()??;
    Some(Hello::read(frame.body).ok()?.to_core.0)
}

/// Forwards bytes in both directions until either side closes.
fn connect(dialler: &TcpStream, listener: &TcpStream, gate: &Arc<Gate>) {
    let copies = || Some((dialler.try_clone().ok()?, listener.try_clone().ok()?));
    for outbound in [true, false] {
        let (Some((dialler, listener)), gate) = (copies(), Arc::clone(gate)) else { return };
        std::thread::spawn(move || match outbound {
            true => forward(dialler, listener, || gate.wait()),
            false => forward(listener, dialler, || {}),
        });
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, wait: impl Fn()) {
    let _ = to.set_nodelay(true);
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(len @ 1..) = from.read(&mut buffer) {
        wait();
        if to.write_all(&buffer[..len]).is_err() {
            break;
        }
    }
    // A blocked relay also delays the close, so that it cannot overtake earlier data.
    wait();
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}
