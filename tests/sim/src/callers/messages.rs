//! Applications that call each other. Each call must be received at most once, by its target, and never after it was reported as
//! not handled. A caller must get the reply to its own call, and must get a result in time.

use super::{Caller, Polled, poll};
use crate::world::World;
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::{Instant, NodeId};
use raftyard_runtime::call::{Call, CallError, Calls};
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;
use std::collections::BTreeMap;
use std::time::Duration;

type Receiver = oneshot::Receiver<Result<Bytes, CallError>>;

#[derive(Default)]
pub(super) struct Messenger {
    /// All calls. A call's data is its index in this list.
    calls: Vec<Record>,
    pending: Vec<(usize, Instant, Receiver)>,
    /// The receiver of each node that has one, with the node's incarnation.
    receivers: BTreeMap<usize, (u64, Calls)>,
    /// The calls that were received and have no reply yet, with the receiving node.
    held: Vec<(usize, Call)>,
}

#[derive(Debug)]
struct Record {
    from: usize,
    to: usize,
    is_received: bool,
    is_rejected: bool,
}

impl Caller for Messenger {
    fn act(&mut self, world: &mut World, rng: &mut Rng) -> Duration {
        let (from, to) = (rng.index(world.nodes.len()), rng.index(world.nodes.len()));
        if rng.chance(3) {
            self.receivers.remove(&to);
            wake(world, to);
        } else if let Some(cores) = &world.nodes[to].core {
            self.receivers.insert(to, (world.nodes[to].incarnation, cores.calls()));
        }
        for (node, call) in self.held.extract_if(.., |_| rng.chance(50)).collect::<Vec<_>>() {
            if rng.chance(95) {
                let reply = reply_to(call.data());
                call.reply(reply);
            }
            wake(world, node);
        }
        let (number, (reply, receiver)) = (self.calls.len(), oneshot::channel());
        let timeout = rng.chance(30).then(|| rng.micros(0, 500_000));
        self.calls.push(Record { from, to, is_received: false, is_rejected: false });
        self.pending.push((number, world.now, receiver));
        world.request(from, Request::call(NodeId(to as u64 + 1), data_of(number), timeout, reply));
        rng.micros(1_000, 60_000)
    }

    fn collect(&mut self, world: &mut World) -> Result<(), String> {
        self.receivers.retain(|node, (incarnation, _)| world.is_running(*node, *incarnation));
        for (&node, (_, calls)) in &self.receivers {
            while let Some(call) = calls.wait_timeout(Duration::ZERO) {
                let number = usize::from_le_bytes(call.data()[..].try_into().expect("a call's data is a number"));
                let record = &mut self.calls[number];
                let is_misrouted = (call.sender().0 as usize - 1, node) != (record.from, record.to);
                if record.is_received || record.is_rejected || is_misrouted {
                    return Err(format!("node {} received call {number} unexpectedly: {record:?}", node + 1));
                }
                record.is_received = true;
                self.held.push((node, call));
            }
        }
        for (number, sent_at, receiver) in std::mem::take(&mut self.pending) {
            let record = &mut self.calls[number];
            match poll(&receiver) {
                Polled::Pending if world.is_overdue(record.from, sent_at) => {
                    return Err(format!("call {number} has no result: {record:?}"));
                }
                Polled::Pending => self.pending.push((number, sent_at, receiver)),
                Polled::Ready(Ok(reply)) if reply == reply_to(&data_of(number)) => {
                    world.coverage.record("call replied")
                }
                Polled::Ready(Err(CallError::NotHandled(_))) if !record.is_received => {
                    record.is_rejected = true;
                    world.coverage.record("call not handled");
                }
                Polled::Ready(Err(CallError::NoReply(_))) | Polled::Dropped => {
                    world.coverage.record("call without a reply")
                }
                Polled::Ready(result) => return Err(format!("call {number} returned {result:?}: {record:?}")),
            }
        }
        Ok(())
    }

    fn waiting(&self) -> Option<String> {
        self.pending.first().map(|(number, ..)| format!("call {number}"))
    }

    fn end_storm(&mut self, world: &mut World) {
        self.receivers.clear();
        self.held.clear();
        (0..world.nodes.len()).for_each(|node| wake(world, node));
    }
}

fn data_of(number: usize) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}

fn reply_to(data: &[u8]) -> Bytes {
    [b"reply to ", data].concat().into()
}

/// Lets a node take the replies in its mailboxes.
fn wake(world: &mut World, node: usize) {
    if world.nodes[node].core.is_some() {
        world.turn_soon(node);
    }
}
