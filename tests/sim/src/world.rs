//! The simulated world: one event queue, and the nodes whose inputs and outputs it carries.

use crate::callers::Callers;
use crate::checks::Checks;
use crate::clients::Clients;
use crate::cores::{of_core, on_disk};
use crate::faults::Ambush;
use crate::hits::{Hits, counted_by_cores};
use crate::lone::LoneGroups;
use crate::moves::Moves;
use crate::net::{End, Net};
use crate::node::{Shape, SimNode};
use crate::operator::Operator;
use crate::overtaken::Overtaking;
use crate::returns::Watched;
use crate::turnover::Turnover;
use raftyard_raft::{GroupId, Instant, NodeId, Raft, Role};
use raftyard_runtime::core::jobs::Lane;
use raftyard_runtime::core::port::{Input, LinkId, Notice, Output};
use raftyard_runtime::mail::Mail;
use raftyard_runtime::mailbox::SendError;
use raftyard_storage::io::IoId;
use raftyard_testkit::Rng;
use std::cmp::Ordering;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

/// An event at one point in simulated time.
#[derive(Debug)]
pub(crate) enum Event {
    Turn {
        node: usize,
        life: u64,
    },
    Tick {
        node: usize,
        life: u64,
    },
    Io {
        node: usize,
        life: u64,
        id: IoId,
    },
    /// An engine runs its next job.
    Job {
        node: usize,
        life: u64,
        lane: Lane,
    },
    Up {
        connection: usize,
        side: usize,
    },
    DialFailed {
        node: usize,
        core: usize,
        life: u64,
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
    Impatience {
        client: usize,
        turn: u64,
    },
    /// The next stage of an ambush of a leader.
    Ambush {
        ambush: Ambush,
    },
    CutOff {
        node: usize,
    },
    /// A paused core resumes.
    Wake {
        node: usize,
        life: u64,
        core: usize,
    },
    Blink {
        node: usize,
    },
    /// The next move of a group that is moved repeatedly.
    Leg {
        node: usize,
        group: GroupId,
        legs: u32,
    },
    /// The next action on a single-replica group.
    Lone,
    /// A full disk has free space again.
    Room {
        node: usize,
    },
    /// A write of a killed process reaches the disk.
    LateWrite {
        node: usize,
    },
    Mend,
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
        life: u64,
    },
    /// The operator restarts a failed group on a node.
    Revival {
        node: usize,
        life: u64,
        group: GroupId,
    },
    /// The operator kills a node, for example because its log or one of its groups has failed.
    Service {
        node: usize,
        life: u64,
    },
}

struct Scheduled {
    at: Instant,
    number: u64,
    event: Event,
}

pub(crate) struct World {
    pub(crate) shape: Shape,
    /// The true time. Each node has a separate clock.
    pub(crate) now: Instant,
    pub(crate) rng: Rng,
    queue: BinaryHeap<Scheduled>,
    scheduled: u64,
    pub(crate) nodes: Vec<SimNode>,
    pub(crate) net: Net,
    pub(crate) checks: Checks,
    pub(crate) clients: Clients,
    pub(crate) callers: Callers,
    pub(crate) operator: Operator,
    pub(crate) hits: Hits,
    pub(crate) moves: Moves,
    /// Whether this schedule adds, drains and retires nodes.
    pub(crate) turns_over: bool,
    pub(crate) turnover: Turnover,
    pub(crate) lone: LoneGroups,
    /// A hash of all events in order. Two runs of the same seed produce the same hash.
    pub(crate) trace: u64,
    /// The latest lines of the readable trace, if tracing is enabled.
    pub(crate) told: Option<VecDeque<String>>,
    /// Whether the storm of faults and load is still running.
    pub(crate) stormy: bool,
    /// Whether one more node may crash while it installs a snapshot, after the storm.
    pub(crate) aftershock: bool,
    pub(crate) roles: Vec<(usize, GroupId, String)>,
    pub(crate) watched: Watched,
    pub(crate) overtaking: Option<Overtaking>,
}

/// The random stream that selects the optional features of a seed.
const FEATURES_STREAM: u64 = 1;
pub(crate) const TICK: Duration = Duration::from_millis(10);
/// How far a leader may exceed the limit on uncommitted bytes. This allows for one oversized command, membership changes, and the
/// first entry of each term.
const UNCOMMITTED_SLACK_BYTES: usize = 16 << 10;

impl World {
    /// The world of a seed's storm.
    pub(crate) fn new(seed: u64, listen: bool) -> Result<World, String> {
        let (mut rng, mut features) = (Rng::new(seed), Rng::stream(seed, FEATURES_STREAM));
        let mut shape = Shape::of(&mut rng);
        shape.choose_features(&mut features);
        let callers = Callers::choose(&shape, features);
        let mut world = World::with_shape(shape, rng, listen)?;
        world.turns_over = seed % 3 == 2 && world.shape.nodes > 1;
        world.callers = callers;
        Ok(world)
    }

    /// Starts the nodes and the groups of `shape`.
    pub(crate) fn with_shape(shape: Shape, mut rng: Rng, listen: bool) -> Result<World, String> {
        let nodes = (1..=shape.all() as u64).map(|id| SimNode::new(NodeId(id), &shape, &mut rng)).collect();
        let mut world = World {
            clients: Clients::new(shape.clients, &mut rng),
            operator: Operator::default(),
            callers: Callers::none(),
            turns_over: false,
            stormy: !shape.scripted,
            aftershock: !shape.scripted,
            turnover: Turnover::default(),
            shape,
            now: Instant(1),
            rng,
            queue: BinaryHeap::new(),
            scheduled: 0,
            nodes,
            net: Net::default(),
            checks: Checks::default(),
            hits: Hits::default(),
            moves: Moves::default(),
            lone: LoneGroups::default(),
            trace: 0xcbf2_9ce4_8422_2325,
            told: listen.then(VecDeque::new),
            watched: None,
            overtaking: None,
            roles: Vec::new(),
        };
        world.tell(|world| format!("{:?}", world.shape));
        world.found_groups();
        if world.shape.restless {
            world.plan_lone_groups();
        }
        for node in 0..world.nodes.len() {
            world.start(node)?;
        }
        Ok(world)
    }

    /// Runs until `until`.
    pub(crate) fn run(&mut self, until: Instant) -> Result<(), String> {
        while let Some(next) = self.queue.peek()
            && next.at <= until
        {
            let Scheduled { at, number, event } = self.queue.pop().expect("looked at above");
            self.now = self.now.max(at);
            self.note(&[self.now.0, number, discriminant_of(&event)]);
            self.step(event)?;
        }
        self.now = self.now.max(until);
        Ok(())
    }

    pub(crate) fn schedule(&mut self, at: Instant, event: Event) {
        self.scheduled += 1;
        self.queue.push(Scheduled { at, number: self.scheduled, event });
    }

    pub(crate) fn after(&mut self, delay: Duration, event: Event) {
        self.schedule(self.now.after(delay), event);
    }

    fn step(&mut self, event: Event) -> Result<(), String> {
        if let Some(node) = self.node_of(&event)
            && self.nodes[node].paused_until > self.now
        {
            // Events for a paused node wait until it resumes.
            self.schedule(self.nodes[node].paused_until, event);
            return Ok(());
        }
        if let Some(until) = self.waits_for_core(&event) {
            self.schedule(until, event);
            return Ok(());
        }
        match event {
            Event::Turn { node, life } if self.lives(node, life) => self.turn(node)?,
            Event::Tick { node, life } if self.lives(node, life) => {
                self.after(TICK, Event::Tick { node, life });
                let due = self.nodes[node].core.as_ref().and_then(|core| core.next_deadline());
                if due.is_some_and(|due| due <= self.nodes[node].local(self.now)) {
                    let standing = self.nodes[node].standing;
                    for core in 0..usize::from(self.nodes[node].options.cores) {
                        if !standing.is(core, self.now) {
                            self.input(node, core, Input::Deadline);
                        }
                    }
                }
            }
            Event::Io { node, life, id } if self.lives(node, life) => self.io_done(node, life, id),
            Event::Job { node, life, lane } if self.lives(node, life) => self.do_job(node, lane),
            Event::Up { connection, side } => self.hand_to_end(connection, side, Input::LinkUp),
            Event::DialFailed { node, core, life, link } if self.lives(node, life) => {
                self.input(node, core, Input::LinkDown(link));
            }
            Event::Bytes { connection, side, bytes } => self.bytes(connection, side, bytes),
            Event::LateFrame { connection, side, bytes } => {
                let at = self.net.arrival(self.now, connection, side, &mut self.rng);
                self.schedule(at, Event::Bytes { connection, side, bytes });
            }
            Event::Sent { connection, side, buffer } => {
                self.hand_to_end(connection, side, |link| Input::Sent { link, buffer });
            }
            Event::Down { connection, side } => {
                let end = self.net.connections[connection].ends[side];
                self.tell(|_| format!("node {}: connection {connection} ({}) is down", end.node + 1, end.link));
                if self.lives(end.node, end.life) {
                    self.input(end.node, end.core, Input::LinkDown(end.link));
                }
            }
            Event::Client { client } => self.client(client)?,
            Event::Caller { caller } => self.run_caller(caller),
            Event::Impatience { client, turn } => self.grow_impatient(client, turn),
            Event::Ambush { ambush } => self.ambush(ambush),
            Event::CutOff { node } => self.cut_off(node),
            Event::Wake { node, life, core } if self.lives(node, life) => self.wake(node, core),
            Event::Blink { node } => self.restart_at_once(node),
            Event::Leg { node, group, legs } => self.set_out(node, group, legs),
            Event::Lone => self.tend_lone_group()?,
            Event::Room { node } => self.free_disk(node),
            Event::LateWrite { node } => self.land_late_write(node),
            Event::Mend => self.mend(),
            Event::Campaign { node, group } => self.campaign(node, group),
            Event::HandOver { leader, group, not_to } => self.hand_over(leader, group, not_to),
            Event::Operator => self.operate(),
            Event::Turnover => self.turn_over()?,
            Event::Fault => self.fault(),
            Event::Restart { node, life } if self.nodes[node].core.is_none() && self.nodes[node].life == life => {
                self.start(node)?;
            }
            Event::Revival { node, life, group } if self.lives(node, life) => self.revive_failed(node, group),
            Event::Service { node, life } if self.lives(node, life) => self.crash(node, false),
            // The event belongs to an earlier incarnation.
            _ => {}
        }
        Ok(())
    }

    /// The node that an event happens to.
    fn node_of(&self, event: &Event) -> Option<usize> {
        match event {
            Event::Turn { node, .. }
            | Event::Tick { node, .. }
            | Event::Wake { node, .. }
            | Event::Job { node, .. }
            | Event::DialFailed { node, .. } => Some(*node),
            Event::Up { connection, side }
            | Event::Bytes { connection, side, .. }
            | Event::Sent { connection, side, .. }
            | Event::Down { connection, side } => Some(self.net.connections[*connection].ends[*side].node),
            // The disk keeps working while a process is paused, but the process sees the completion only when it resumes.
            Event::Io { node, .. } => Some(*node),
            Event::LateFrame { .. }
            | Event::Client { .. }
            | Event::Caller { .. }
            | Event::Impatience { .. }
            | Event::Ambush { .. }
            | Event::CutOff { .. }
            | Event::Blink { .. }
            | Event::Leg { .. }
            | Event::Lone
            | Event::Room { .. }
            | Event::LateWrite { .. }
            | Event::Mend
            | Event::Campaign { .. }
            | Event::HandOver { .. }
            | Event::Operator
            | Event::Turnover
            | Event::Fault
            | Event::Restart { .. }
            | Event::Revival { .. }
            | Event::Service { .. } => None,
        }
    }

    pub(crate) fn lives(&self, node: usize, life: u64) -> bool {
        self.nodes[node].core.is_some() && self.nodes[node].life == life
    }

    pub(crate) fn input(&mut self, node: usize, core: usize, input: Input<'_>) {
        let local = self.nodes[node].local(self.now);
        if let Some(cores) = &mut self.nodes[node].core {
            cores.cores[core].handle(local, input);
            self.turn_soon(node);
            self.maybe_stand(node, core);
        }
    }

    /// Sends a request to a node, as any application thread would. Returns false if the node is down or its mailbox is full.
    pub(crate) fn mail(&mut self, node: usize, mail: Mail) -> bool {
        let Some(cores) = &self.nodes[node].core else { return false };
        match cores.send(mail) {
            Ok(()) => {
                self.turn_soon(node);
                true
            }
            Err(SendError::Full(..)) => {
                self.hits.hit("mailbox full");
                false
            }
            Err(SendError::Closed(_)) => false,
        }
    }

    /// Schedules a turn. Inputs that arrive close together share a turn, as they do on a busy host.
    pub(crate) fn turn_soon(&mut self, node: usize) {
        if !std::mem::replace(&mut self.nodes[node].turn_due, true) {
            let delay = self.rng.micros(1, 100);
            let life = self.nodes[node].life;
            self.after(delay, Event::Turn { node, life });
        }
    }

    fn turn(&mut self, node: usize) -> Result<(), String> {
        let local = self.nodes[node].local(self.now);
        let SimNode { id, core, turn_due, counted, standing, machines, .. } = &mut self.nodes[node];
        *turn_due = false;
        let Some(core) = core else { return Ok(()) };
        let count = core.cores.len();
        // One of several cores may be slower than the others.
        let late = if count > 1 && self.rng.chance(30) { self.rng.index(count) } else { count };
        let (now, standing) = (self.now, *standing);
        let acts = |place: &usize| *place != late && !standing.is(*place, now);
        for place in (0..count).filter(acts) {
            core.receive(place, local);
            core.cores[place].end_turn();
            if self.shape.machines.costly {
                machines.look().end_turn();
            }
        }
        if let Some(group) = core.twice() {
            return Err(format!("node {}: two of its cores have a replica of group {group}", node + 1));
        }
        // Record the committed entries before any response is delivered.
        let uncommitted_bytes_max = self.shape.uncommitted_bytes_max + UNCOMMITTED_SLACK_BYTES;
        for raft in core.replicas() {
            self.checks.observe(node, raft)?;
            if raft.role() == Role::Leader && self.shape.is_witness(*id, raft.group()) {
                self.hits.hit("witness led");
            }
            // A new leader's inherited entries count as uncommitted until it has committed an entry in its own term.
            let knows = raft.role() == Role::Leader && raft.entry_term(raft.commit()) == Some(raft.term());
            if knows && raft.uncommitted_bytes() > uncommitted_bytes_max {
                let (group, bytes) = (raft.group(), raft.uncommitted_bytes());
                return Err(format!("node {} group {group}: {bytes} B uncommitted, beyond the limit", node + 1));
            }
        }
        let now = core.counters();
        let counted = std::mem::replace(counted, now);
        for (class, before, now) in counted_by_cores(&counted, &now) {
            (before..now).for_each(|_| self.hits.hit(class));
        }
        if now.disagreements > counted.disagreements {
            return Err(format!("node {}: cores at rest disagree about what they have agreed on", node + 1));
        }
        let mut outputs = Vec::new();
        for place in (0..count).filter(acts) {
            while let Some(output) = core.cores[place].poll_output() {
                outputs.push((place, output));
            }
        }
        let works = (0..count).any(|place| !standing.is(place, self.now) && core.cores[place].has_work());
        if works || late < count {
            self.turn_soon(node);
        }
        if now.snapshots_installed > counted.snapshots_installed {
            self.lose_snapshot(node);
        }
        self.tell_roles(node);
        for (core, output) in outputs {
            self.carry_out(node, core, output)?;
        }
        self.collect_answers()?;
        self.collect_moves();
        self.collect_lone()?;
        self.look_after_panics(node);
        self.look_at_machines(node)?;
        self.look_at_limits(node)?;
        self.collect_callers()
    }

    fn carry_out(&mut self, node: usize, core: usize, output: Output) -> Result<(), String> {
        let life = self.nodes[node].life;
        match output {
            Output::Io { id, op } => {
                let id = on_disk(core, id);
                // An earlier output of this turn may have stopped the process. The next process reuses its ids.
                if self.nodes[node].core.is_some() {
                    self.nodes[node].disk.submit(id, op);
                }
                let delay = if self.rng.chance(3) { self.rng.micros(1_000, 60_000) } else { self.rng.micros(50, 600) };
                self.after(delay, Event::Io { node, life, id });
            }
            Output::Dial { link, node: to, core: place } => {
                self.dial(End { node, core, life, link }, to.0 as usize - 1, usize::from(place.0));
            }
            Output::Send { link, buffer } => self.send(node, core, life, link, buffer)?,
            Output::Close(link) => {
                if let Some((connection, side)) = self.net.find(node, core, life, link) {
                    self.tell(|_| format!("node {} closes connection {connection} ({link})", node + 1));
                    self.close(connection, 1 - side);
                }
            }
            Output::Answer(answer) => answer.deliver(),
            // An earlier output of this turn may have crashed the process.
            Output::Job(job) if self.nodes[node].core.is_some() => self.take_job(node, core, job),
            Output::Job(_) => {}
            Output::ToCore { core: to, mail } => {
                self.overtake(node, core, &mail);
                let local = self.nodes[node].local(self.now);
                if let Some(cores) = &mut self.nodes[node].core {
                    cores.deliver(local, core, to, mail);
                    self.turn_soon(node);
                }
            }
            Output::Event(_) => {}
            Output::Placed(group) => {
                if let Some(cores) = &self.nodes[node].core {
                    cores.place(group, core);
                }
            }
            Output::Aggregate { core: to, aggregate } => {
                if let Some(cores) = &mut self.nodes[node].core {
                    cores.leave(to, aggregate);
                    self.turn_soon(node);
                }
            }
            Output::Notice(Notice::WalFailed { failure, .. }) => {
                self.tell(|_| format!("node {}: its log failed: {failure}", node + 1));
                self.hits.hit("log latched");
                // The operator restarts the node after a while.
                if !self.shape.scripted {
                    let pause = self.rng.micros(50_000, 900_000);
                    self.after(pause, Event::Service { node, life });
                }
            }
            Output::Notice(Notice::Outdated { met, .. }) => {
                self.tell(|_| format!("node {}: its disk is older than its start {met}", node + 1));
                self.found_out(node, met);
            }
            Output::Notice(Notice::Refused(why)) => {
                self.tell(|_| format!("node {}: {why}", node + 1));
                // The node that dialled may have crashed since, and then it cannot be looked up.
                let gone = self.shape.names.is_some() && why.to_string().contains("is not among the peers");
                if !gone && !self.nodes.iter().any(|node| node.lost || node.rotten) {
                    return Err(format!("node {} refuses somebody, or is refused, without reason: {why}", node + 1));
                }
                self.hits.hit("empty disk refused");
            }
        }
        Ok(())
    }

    fn io_done(&mut self, node: usize, life: u64, id: IoId) {
        let stalled_until = self.nodes[node].stalled_until;
        if stalled_until > self.now {
            self.schedule(stalled_until, Event::Io { node, life, id });
            return;
        }
        let result = self.nodes[node].disk.complete(id);
        if let Err(error) = &result {
            self.tell(|_| format!("node {}: {error}", node + 1));
        }
        let (core, id) = of_core(id);
        self.input(node, core, Input::IoDone { id, result });
        if let Some(left) = self.nodes[node].ends_after.take() {
            if left > 1 {
                self.nodes[node].ends_after = Some(left - 1);
            } else if self.stormy {
                self.hits.hit("node ended at an operation");
                self.restart_at_once(node);
            }
        }
    }

    pub(crate) fn note(&mut self, words: &[u64]) {
        for word in words {
            self.trace = (self.trace ^ word).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(5);
        }
    }

    /// The replicas of a group that are up, with their nodes.
    pub(crate) fn replicas(&self, group: GroupId) -> impl Iterator<Item = (usize, &Raft)> {
        let nodes = self.nodes.iter().enumerate();
        nodes.filter_map(move |(place, node)| Some((place, node.core.as_ref()?.replica(group)?)))
    }

    /// The node that leads a group in its highest term.
    pub(crate) fn leader(&self, group: GroupId) -> Option<(usize, &Raft)> {
        let leads = self.replicas(group).filter(|(_, raft)| raft.role() == Role::Leader);
        leads.max_by_key(|(_, raft)| raft.term())
    }
}

fn discriminant_of(event: &Event) -> u64 {
    match event {
        Event::Turn { node, .. } => 1 << 8 | *node as u64,
        Event::Tick { node, .. } => 2 << 8 | *node as u64,
        Event::Io { node, id, .. } => 3 << 8 | *node as u64 | id.0 << 16,
        Event::Job { node, .. } => 27 << 8 | *node as u64,
        Event::Up { connection, side } => 4 << 8 | (connection * 2 + side) as u64,
        Event::DialFailed { node, .. } => 5 << 8 | *node as u64,
        Event::Bytes { connection, side, bytes } | Event::LateFrame { connection, side, bytes } => {
            6 << 8 | (connection * 2 + side) as u64 | u64::from(crc32c::crc32c(bytes)) << 24
        }
        Event::Sent { connection, side, .. } => 7 << 8 | (connection * 2 + side) as u64,
        Event::Down { connection, side } => 8 << 8 | (connection * 2 + side) as u64,
        Event::Client { client } => 9 << 8 | *client as u64,
        Event::Caller { caller } => 29 << 8 | *caller as u64,
        Event::Impatience { client, .. } => 14 << 8 | *client as u64,
        Event::Ambush { ambush } => 15 << 8 | ambush.leader as u64,
        Event::CutOff { node } => 16 << 8 | *node as u64,
        Event::Wake { node, core, .. } => 25 << 8 | *node as u64 | (*core as u64) << 16,
        Event::Blink { node } => 18 << 8 | *node as u64,
        Event::Leg { node, group, .. } => 21 << 8 | *node as u64 | group.0 << 16,
        Event::Lone => 22 << 8,
        Event::Room { node } => 23 << 8 | *node as u64,
        Event::LateWrite { node } => 24 << 8 | *node as u64,
        Event::Mend => 19 << 8,
        Event::Campaign { node, .. } => 17 << 8 | *node as u64,
        Event::HandOver { leader, group, .. } => 26 << 8 | *leader as u64 | group.0 << 16,
        Event::Turnover => 28 << 8,
        Event::Fault => 10 << 8,
        Event::Restart { node, .. } => 11 << 8 | *node as u64,
        Event::Operator => 12 << 8,
        Event::Revival { node, group, .. } => 20 << 8 | *node as u64 | group.0 << 16,
        Event::Service { node, .. } => 13 << 8 | *node as u64,
    }
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Scheduled) -> bool {
        (self.at, self.number) == (other.at, other.number)
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Scheduled) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    /// The order is reversed, so that the max-heap returns the earliest event first.
    fn cmp(&self, other: &Scheduled) -> Ordering {
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}
