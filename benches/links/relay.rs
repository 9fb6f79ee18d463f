//! Delays and drops IP packets, as netem would. The relay acts below TCP, so TCP sees the round trip and the loss.
//!
//! `scripts/bench/links.sh` routes all packets from node N through a rate limit into the TUN device `delayN`. The relay
//! writes each packet back into the same device after the delay, and the kernel then routes the packet to its
//! destination.

use crate::testbed::NODES;
use raftyard_testkit::Rng;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{fmt, io};
use tun_rs::{DeviceBuilder, SyncDevice};

/// The MTU of the devices.
const PACKET_BYTES_MAX: usize = 1500;
/// Maximum number of packets that are read from one device before the relay delivers packets again.
const BURST_MAX: usize = 64;
/// Maximum time until an idle relay notices that it should stop.
const SLEEP_MAX: Duration = Duration::from_millis(50);

/// The delay and the loss between any two nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Link {
    pub(crate) round_trip_ms: u64,
    /// Applies to each packet independently, in both directions.
    pub(crate) loss_percent: u64,
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.loss_percent {
            0 => write!(f, "{} ms", self.round_trip_ms),
            loss => write!(f, "{} ms, {loss}% loss", self.round_trip_ms),
        }
    }
}

/// The relay's thread. Dropping this value stops the thread.
pub(crate) struct Relay {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    sent_bytes: [AtomicU64; NODES],
}

struct Packet {
    due: Instant,
    device: usize,
    bytes: Vec<u8>,
}

impl Relay {
    pub(crate) fn start(link: Link) -> io::Result<Relay> {
        let devices = (1..=NODES).map(open_device).collect::<io::Result<Vec<_>>>()?;
        let shared = Arc::new(Shared::default());
        let thread = std::thread::Builder::new().name("relay".into()).spawn({
            let shared = Arc::clone(&shared);
            move || {
                if let Err(error) = forward(&devices, link, &shared) {
                    // Without the relay, the measurement would report a network partition as the nodes' result.
                    eprintln!("links: the relay failed: {error}");
                    std::process::exit(1);
                }
            }
        })?;
        Ok(Relay { shared, thread: Some(thread) })
    }

    /// Returns the bytes that have passed a node's rate limit, including headers and retransmissions.
    pub(crate) fn sent_bytes(&self, node: usize) -> u64 {
        self.shared.sent_bytes[node].load(Relaxed)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.stop.store(true, Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn open_device(node: usize) -> io::Result<SyncDevice> {
    let device = DeviceBuilder::new().name(format!("delay{node}")).build_sync()?;
    device.set_nonblocking(true)?;
    Ok(device)
}

fn forward(devices: &[SyncDevice], link: Link, shared: &Shared) -> io::Result<()> {
    // A wire does not wait for a CPU. The relay also works at the normal priority, but then adds jitter on a busy host. On
    // Linux, this call affects only the calling thread.
    let _ = rustix::process::setpriority_process(None, -10);
    let delay = Duration::from_millis(link.round_trip_ms) / 2;
    let mut rng = Rng::new(1);
    let mut polled: Vec<_> = devices.iter().map(|device| PollFd::new(device, PollFlags::IN)).collect();
    // All packets have the same delay, so the queue is sorted by `due`. The links' rate times the delay bounds its size.
    let mut delayed = VecDeque::<Packet>::new();
    let mut buffer = [0; PACKET_BYTES_MAX];
    while !shared.stop.load(Relaxed) {
        let sleep = delayed.front().map_or(SLEEP_MAX, |next| next.due.saturating_duration_since(Instant::now()));
        let timeout = Timespec::try_from(sleep).map_err(io::Error::other)?;
        rustix::io::retry_on_intr(|| poll(&mut polled, Some(&timeout)))?;
        let now = Instant::now();
        for device in (0..devices.len()).filter(|&device| !polled[device].revents().is_empty()) {
            for _ in 0..BURST_MAX {
                let length = match devices[device].recv(&mut buffer) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    result => result?,
                };
                shared.sent_bytes[device].fetch_add(length as u64, Relaxed);
                if !rng.chance(link.loss_percent) {
                    delayed.push_back(Packet { due: now + delay, device, bytes: buffer[..length].to_vec() });
                }
            }
        }
        while let Some(packet) = delayed.pop_front_if(|packet| packet.due <= now) {
            devices[packet.device].send(&packet.bytes)?;
        }
    }
    Ok(())
}
