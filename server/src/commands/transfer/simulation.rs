//! Runs reshardings on the real state machines, with competing senders and seeded faults.
//!
//! Any node may act as the leader of any old group, and may crash at any point. Requests and replies are lost, and requests
//! are applied late or repeatedly. Replicas install snapshots. Clients send each command to both groups of its slot, and
//! compare the result with that of a state machine that is never resharded. Pieces are so small that they divide slots and
//! hashes. The seed decides whether none, some or all senders move whole slots, as a node of 0.1.5 may do.
//!
//! Set `RAFTYARD_RESHARDING_SEEDS` to run more seeds.

mod backup;

use super::checked;
use super::sender::{Limits, Source, move_slots};
use crate::layout::{Boundary, Layout};
use crate::machine::Machine;
use crate::machine::command::{Draft, Operation, encode};
use crate::machine::keys::Time;
use crate::machine::ownership::{Chunk, Export, Receipt, freeze, give};
use crate::machine::piece::Cursor;
use crate::machine::tests::line;
use crate::reply::Reply;
use crate::reply::answer::{not_served_by, reply};
use crate::slots::{SLOTS, Slots, key_slot};
use bytes::Bytes;
use futures_lite::future::{BoxedLocal, block_on, poll_once, yield_now};
use raftyard_node::{GroupId, StateMachine};
use raftyard_testkit::Rng;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

const NODES: usize = 3;
const KEYS: u64 = 40;
const STEPS_MAX: usize = 1_000_000;

struct Group {
    leader: Machine,
    /// Applies the log later, or installs a snapshot.
    follower: Machine,
    unapplied: Vec<Bytes>,
    /// The clocks stand still, and differ between groups.
    now: Time,
}

struct World {
    rng: Rng,
    layout: Layout,
    groups: Vec<Group>,
    reference: Machine,
    /// Requests that their senders have given up on, or that the network has duplicated.
    delayed: Vec<(usize, Bytes)>,
    boundaries: [Arc<Boundary>; NODES],
    pieces_percent: u64,
    backup: backup::Backup,
}

/// A node that believes that it leads an old group.
struct Sender {
    world: Rc<RefCell<World>>,
    group_index: usize,
    /// Whether the current step moves pieces instead of whole slots.
    uses_pieces: Cell<bool>,
}

/// Half of the keys share two slots.
fn key_name(number: u64) -> String {
    if number.is_multiple_of(2) { format!("{{{}}}{number}", number % 4) } else { number.to_string() }
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = Rng::new(seed);
        let [from, to] = [(); 2].map(|()| 1 + rng.below(7) as u16);
        let layout = Layout::new(Slots::new(from)).with_next(to).expect("the first generation");
        let boundaries: [Arc<Boundary>; NODES] = Default::default();
        let group = |group_index| {
            let replica = |node: usize| Some(Arc::clone(&boundaries[node % NODES]));
            let [leader, follower] = [group_index, group_index + 1]
                .map(|node| Machine::of_group(layout.group(group_index), None, replica(node)));
            Group { leader, follower, unapplied: Vec::new(), now: 1 + rng.below(1 << 40) }
        };
        let groups = (0..layout.groups()).map(group).collect();
        let pieces_percent = [100, 70, 100, 0][seed as usize % 4];
        World {
            rng,
            pieces_percent,
            layout,
            groups,
            reference: Machine::new(),
            delayed: Vec::new(),
            boundaries,
            backup: Default::default(),
        }
    }

    fn next(&self) -> Slots {
        self.layout.next.expect("a resharding")
    }

    fn apply(&mut self, group_index: usize, command: Bytes) -> Bytes {
        let group = &mut self.groups[group_index];
        group.unapplied.push(command.clone());
        group.leader.change(&command, 0)
    }

    /// Returns whether a group has served the command.
    fn run_client(&mut self, key: &str, text: &str, reads: bool) -> bool {
        let slot = key_slot(key.as_bytes());
        let old = self.layout.current.index_of_slot(slot);
        let new = usize::from(self.layout.current.groups()) + self.next().index_of_slot(slot);
        let answers = [old, new].map(|group_index| {
            let command = line(self.groups[group_index].now, text);
            let answer =
                if reads { self.groups[group_index].leader.read(&command) } else { self.apply(group_index, command) };
            not_served_by(&answer).is_none().then(|| reply(answer))
        });
        let is_routed_to_new = self.boundaries.iter().any(|boundary| slot < boundary.of(self.next()));
        assert!(answers[1].is_some() || !is_routed_to_new, "a boundary has passed slot {slot} before it has arrived");
        match answers {
            [Some(_), Some(_)] => panic!("two groups serve slot {slot}"),
            [None, None] => return false,
            [Some(found), None] | [None, Some(found)] => {
                assert_eq!(found, reply(self.reference.change(&line(1, text), 0)), "{text}");
            }
        }
        true
    }

    fn run_random_client(&mut self) {
        let (key, value) = (key_name(self.rng.below(KEYS)), self.rng.below(1000));
        let (text, reads) = match self.rng.below(9) {
            0 => (format!("set {key} {value}"), false),
            1 => (format!("append {key} {value:0300}"), false),
            2 => (format!("hset {key} {value} {value} a{value} a b{value} b c{value} c"), false),
            3 => (format!("pexpire {key} {}", value + 1), false),
            4 => (format!("del {key}"), false),
            5 => (format!("get {key}"), true),
            6 => (format!("hgetall {key}"), true),
            7 => (format!("incr {key}"), false),
            _ => (format!("pttl {key}"), true),
        };
        if !reads {
            self.backup.before_write(&mut self.reference, &key);
        }
        self.run_client(&key, &text, reads);
    }

    fn catch_up(&mut self, group_index: usize, by_snapshot: bool) {
        let group = &mut self.groups[group_index];
        let unapplied = std::mem::take(&mut group.unapplied);
        if by_snapshot {
            group.follower.install(&group.leader.bytes());
            // The next entries then meet the restored state.
            std::mem::swap(&mut group.leader, &mut group.follower);
        } else {
            unapplied.iter().for_each(|command| drop(group.follower.change(command, 0)));
        }
        assert_eq!(group.follower.digest(), group.leader.digest(), "the replicas of group {group_index} differ");
    }

    fn run_background_event(&mut self) {
        match self.rng.below(100) {
            0..30 => self.run_random_client(),
            30..34 if !self.delayed.is_empty() => {
                let position = self.rng.index(self.delayed.len());
                let (group_index, command) = self.delayed.swap_remove(position);
                self.apply(group_index, command);
            }
            34..40 => {
                let [from, to] = [(); 2].map(|()| self.rng.index(NODES));
                self.boundaries[to].merge(self.boundaries[from].encode());
            }
            40..43 => {
                let (group_index, by_snapshot) = (self.rng.index(self.groups.len()), self.rng.one_in(2));
                self.catch_up(group_index, by_snapshot);
            }
            43..46 => backup::step(self),
            _ => {}
        }
    }

    /// Checks the data after all delayed requests have arrived.
    fn check_result(&mut self) {
        for (group_index, command) in std::mem::take(&mut self.delayed) {
            self.apply(group_index, command);
        }
        for key in (0..KEYS).map(key_name) {
            for command in ["get", "hgetall", "pttl"] {
                assert!(self.run_client(&key, &format!("{command} {key}"), true), "no group serves key {key}");
            }
        }
        (0..self.groups.len()).for_each(|group_index| self.catch_up(group_index, false));
        let count = |machine: &mut Machine| match reply(machine.read(&encode(Operation::Count, 0, 0, [].into_iter()))) {
            Reply::Integer(count) => count,
            other => panic!("{other:?}"),
        };
        let stored: i64 = self.groups.iter_mut().map(|group| count(&mut group.leader)).sum();
        assert_eq!(stored, count(&mut self.reference), "a group has kept keys that have moved");
    }
}

impl Sender {
    fn one_in(&self, n: u64) -> bool {
        self.world.borrow_mut().rng.one_in(n)
    }

    async fn pause(&self) {
        let turns = if self.one_in(30) { 40 } else { 1 };
        for _ in 0..turns {
            yield_now().await;
        }
    }

    async fn request(&self, group_index: usize, draft: Draft) -> Result<Reply, String> {
        let command = draft.stamp(self.world.borrow().groups[group_index].now, 0);
        self.pause().await;
        if self.one_in(20) {
            self.world.borrow_mut().delayed.push((group_index, command.clone()));
        }
        if self.one_in(30) {
            return Err("the request was lost".to_owned());
        }
        let answer = self.world.borrow_mut().apply(group_index, command);
        self.pause().await;
        if self.one_in(30) { Err("the reply was lost".to_owned()) } else { checked(answer) }
    }
}

impl Source for Sender {
    fn limits(&self) -> Limits {
        let World { rng, pieces_percent, .. } = &mut *self.world.borrow_mut();
        self.uses_pieces.set(rng.chance(*pieces_percent));

        // Competing senders choose steps of different sizes.
        Limits {
            piece_bytes: 1 + rng.below(40).pow(2),
            chunk_bytes_max: 100 + rng.index(400),
            deletion_work_max: 1 + rng.below(8),
        }
    }

    fn new_attempt(&self) -> u64 {
        self.world.borrow_mut().rng.next_u64()
    }

    fn freeze(&self, slots: Range<u16>, limits: Limits) -> Draft {
        let id = self.new_attempt();
        if self.uses_pieces.get() { freeze(slots, id, limits.deletion_work_max) } else { give(slots) }
    }

    fn export(&self, from: Option<Cursor>, limits: Limits) -> Draft {
        if self.uses_pieces.get() { Export::piece_query(from, limits.piece_bytes) } else { Export::query() }
    }

    async fn propose(&self, draft: Draft) -> Result<Reply, String> {
        self.request(self.group_index, draft).await
    }

    async fn read(&self, draft: Draft) -> Result<Reply, String> {
        self.pause().await;
        let group = &mut self.world.borrow_mut().groups[self.group_index];
        checked(group.leader.read(&draft.stamp(group.now, 0)))
    }

    fn check_leader(&self, _: GroupId) -> Result<(), String> {
        if self.one_in(30) { Err("the new group has no leader".to_owned()) } else { Ok(()) }
    }

    async fn deliver(&self, target: GroupId, chunk: Chunk) -> Result<Receipt, String> {
        let group_index = self.world.borrow().layout.index_of(target).expect("a new group");
        Ok(Receipt::of(&self.request(group_index, chunk.command()).await?))
    }
}

/// Moves the slots of one old group, from where a node believes that the boundary is.
fn start_sender(world: &Rc<RefCell<World>>, node: usize, group_index: usize) -> BoxedLocal<Result<(), String>> {
    let (current, next) = (world.borrow().layout.current, world.borrow().next());
    let (boundary, sender) = (
        Arc::clone(&world.borrow().boundaries[node]),
        Sender { world: Rc::clone(world), group_index, uses_pieces: Cell::new(true) },
    );
    Box::pin(async move { move_slots(&sender, current.half_open_range(group_index), next, &boundary).await })
}

fn run(seed: u64) {
    let world = Rc::new(RefCell::new(World::new(seed)));
    (0..4 * KEYS).for_each(|_| world.borrow_mut().run_random_client());
    let (current, next) = (world.borrow().layout.current, world.borrow().next());
    let moved = |node: usize| world.borrow().boundaries[node].of(next);
    let mut senders: [Option<BoxedLocal<_>>; NODES] = Default::default();
    for step in 0.. {
        assert!(step < STEPS_MAX, "the resharding has not finished");
        let node = world.borrow_mut().rng.index(NODES);
        if moved(node) == SLOTS {
            break;
        }
        let sender =
            senders[node].get_or_insert_with(|| start_sender(&world, node, current.index_of_slot(moved(node))));
        if block_on(poll_once(sender)).is_some() || world.borrow_mut().rng.one_in(300) {
            senders[node] = None;
        }
        world.borrow_mut().run_background_event();
    }
    let node = (0..NODES).find(|node| moved(*node) == SLOTS).expect("the loop has ended");
    // In the end, all nodes know of a finalisation.
    if world.borrow().pieces_percent > 0 {
        world.borrow_mut().pieces_percent = 100;
    }
    for group_index in 0..usize::from(current.groups()) {
        while block_on(start_sender(&world, node, group_index)).is_err() {}
    }
    world.borrow_mut().check_result();
}

#[test]
fn each_slot_has_one_group_and_keeps_its_keys_under_faults() {
    let seeds =
        std::env::var("RAFTYARD_RESHARDING_SEEDS").map_or(10, |seeds| seeds.parse().expect("a number of seeds"));
    for seed in 0..seeds {
        println!("seed {seed}");
        run(seed);
    }
}
