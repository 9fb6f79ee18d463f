//! The events of a simulation, and their order in the queue.

use crate::faults::ambush::Ambush;
use crate::network::bandwidth::Route;
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::core::jobs::Lane;
use raftyard_runtime::core::port::LinkId;
use raftyard_storage::io::IoId;
use std::cmp::Reverse;
use std::collections::binary_heap::{BinaryHeap, PeekMut};

/// An event at one point in simulated time.
#[derive(Debug)]
pub(crate) enum Event {
    Turn {
        node: usize,
        incarnation: u64,
    },
    Tick {
        node: usize,
        incarnation: u64,
    },
    Io {
        node: usize,
        incarnation: u64,
        id: IoId,
    },
    /// An engine runs its next job.
    Job {
        node: usize,
        incarnation: u64,
        lane: Lane,
    },
    /// A call of a store continues.
    ResumeThread {
        node: usize,
        incarnation: u64,
        thread: u64,
    },
    Up {
        connection: usize,
        side: usize,
    },
    DialFailed {
        node: usize,
        core: usize,
        incarnation: u64,
        link: LinkId,
    },
    Bytes {
        connection: usize,
        side: usize,
        bytes: Vec<u8>,
    },
    /// A frame that was held back is sent.
    LateFrame {
        connection: usize,
        side: usize,
        bytes: Vec<u8>,
    },
    /// A link with a finite rate can send its next packet.
    Transmit {
        route: Route,
    },
    Sent {
        connection: usize,
        side: usize,
        buffer: Vec<u8>,
    },
    Down {
        connection: usize,
        side: usize,
    },
    Client {
        client: usize,
    },
    /// A caller makes its next request.
    Caller {
        caller: usize,
    },
    /// A client abandons its request.
    ClientTimeout {
        client: usize,
        request: u64,
    },
    /// The next stage of an ambush of a leader.
    Ambush {
        ambush: Ambush,
    },
    CutOff {
        node: usize,
    },
    /// A paused core resumes.
    ResumeCore {
        node: usize,
        incarnation: u64,
        core: usize,
    },
    QuickRestart {
        node: usize,
    },
    /// The next move of a group that is moved repeatedly.
    NextMove {
        node: usize,
        group: GroupId,
        moves_left: u32,
    },
    /// The next action on a single-replica group.
    SingleReplicaAction,
    /// A full disk has free space again.
    FreeDisk {
        node: usize,
    },
    /// A write of a killed process reaches the disk.
    LateWrite {
        node: usize,
    },
    HealNetwork,
    /// The operator lets a replica campaign.
    Campaign {
        node: usize,
        group: GroupId,
    },
    /// A leader is asked to hand over, but not to that node.
    HandOver {
        leader: usize,
        group: GroupId,
        not_to: usize,
    },
    /// The operator adds, drains or retires a node.
    Turnover,
    Operator,
    Fault,
    Restart {
        node: usize,
        incarnation: u64,
    },
    /// The operator restarts a failed group on a node.
    RestartGroup {
        node: usize,
        incarnation: u64,
        group: GroupId,
    },
    /// The operator kills a node, for example because its log or one of its groups has failed.
    Kill {
        node: usize,
        incarnation: u64,
    },
}

/// The scheduled events, ordered by their time and then by their number.
#[derive(Default)]
pub(super) struct Queue {
    /// The time, the number and the slot of each event. The events stay outside of the heap, because they are large.
    order: BinaryHeap<Reverse<u128>>,
    slots: Vec<Option<Event>>,
    free_slots: Vec<u32>,
    scheduled: u32,
}

impl Queue {
    pub(super) fn push(&mut self, at: Instant, event: Event) {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() as u32 - 1
        });
        self.slots[slot as usize] = Some(event);
        self.scheduled = self.scheduled.checked_add(1).expect("a schedule is short");
        self.order.push(Reverse(u128::from(at.0) << 64 | u128::from(self.scheduled) << 32 | u128::from(slot)));
    }

    /// Removes the first event with its time and its number, unless it is after `until`.
    pub(super) fn pop(&mut self, until: Instant) -> Option<(Instant, u32, Event)> {
        let Reverse(key) = PeekMut::pop(self.order.peek_mut().filter(|first| (first.0 >> 64) as u64 <= until.0)?);
        self.free_slots.push(key as u32);
        let event = self.slots[key as u32 as usize].take().expect("a scheduled event has its slot");
        Some((Instant((key >> 64) as u64), (key >> 32) as u32, event))
    }
}

pub(super) fn discriminant_of(event: &Event) -> u64 {
    match event {
        Event::Turn { node, .. } => 1 << 8 | *node as u64,
        Event::Tick { node, .. } => 2 << 8 | *node as u64,
        Event::Io { node, id, .. } => 3 << 8 | *node as u64 | id.0 << 16,
        Event::Job { node, .. } => 27 << 8 | *node as u64,
        Event::ResumeThread { node, thread, .. } => 31 << 8 | *node as u64 | thread << 16,
        Event::Up { connection, side } => 4 << 8 | (connection * 2 + side) as u64,
        Event::DialFailed { node, .. } => 5 << 8 | *node as u64,
        Event::Bytes { connection, side, bytes } | Event::LateFrame { connection, side, bytes } => {
            6 << 8 | (connection * 2 + side) as u64 | (bytes.len() as u64) << 24
        }
        Event::Transmit { route } => 30 << 8 | route.0 as u64,
        Event::Sent { connection, side, .. } => 7 << 8 | (connection * 2 + side) as u64,
        Event::Down { connection, side } => 8 << 8 | (connection * 2 + side) as u64,
        Event::Client { client } => 9 << 8 | *client as u64,
        Event::Caller { caller } => 29 << 8 | *caller as u64,
        Event::ClientTimeout { client, .. } => 14 << 8 | *client as u64,
        Event::Ambush { ambush } => 15 << 8 | ambush.leader as u64,
        Event::CutOff { node } => 16 << 8 | *node as u64,
        Event::ResumeCore { node, core, .. } => 25 << 8 | *node as u64 | (*core as u64) << 16,
        Event::QuickRestart { node } => 18 << 8 | *node as u64,
        Event::NextMove { node, group, .. } => 21 << 8 | *node as u64 | group.0 << 16,
        Event::SingleReplicaAction => 22 << 8,
        Event::FreeDisk { node } => 23 << 8 | *node as u64,
        Event::LateWrite { node } => 24 << 8 | *node as u64,
        Event::HealNetwork => 19 << 8,
        Event::Campaign { node, .. } => 17 << 8 | *node as u64,
        Event::HandOver { leader, group, .. } => 26 << 8 | *leader as u64 | group.0 << 16,
        Event::Turnover => 28 << 8,
        Event::Fault => 10 << 8,
        Event::Restart { node, .. } => 11 << 8 | *node as u64,
        Event::Operator => 12 << 8,
        Event::RestartGroup { node, group, .. } => 20 << 8 | *node as u64 | group.0 << 16,
        Event::Kill { node, .. } => 13 << 8 | *node as u64,
    }
}
