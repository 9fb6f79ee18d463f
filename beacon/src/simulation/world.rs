//! The simulated members, the network between them, and a shared clock.

use super::checks::Checks;
use super::go_member::GoMember;
use crate::configuration::{Configuration, Stamp, Term};
use crate::history::History;
use crate::member::MemberId;
use crate::protocol::{Durable, Guarded, Output, Protocol, PublishId, Settings, Store, StoreId};
use crate::wire::raft::{HBeat, HBeatReturn, ReqVote, ReqVoteReturn};
use raftyard_testkit::Rng;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::rc::Rc;
use std::time::Duration;

pub(super) const HEARTBEAT: Duration = Duration::from_millis(150);
pub(super) const ELECTION_MIN: Duration = Duration::from_millis(1500);
pub(super) const ELECTION_MAX: Duration = Duration::from_millis(3000);

/// The smaller of the two size limits. An ordinary publication fits within it.
const SMALL: usize = 64;

/// The contents of a member's disk, and any crash that is scheduled during a write.
#[derive(Debug, Default)]
pub(super) struct Disk {
    image: Option<Durable>,
    /// The number of saves that succeed before the crash, and whether the interrupted save becomes durable.
    dies: Option<(u64, bool)>,
}

#[derive(Debug)]
pub(super) struct SharedDisk(Rc<RefCell<Disk>>);

#[derive(Debug)]
pub(super) struct Crashed;

impl Store for SharedDisk {
    type Error = Crashed;

    fn save(&mut self, state: &Durable) -> Result<(), Crashed> {
        let mut disk = self.0.borrow_mut();
        match &mut disk.dies {
            Some((0, is_durable)) => {
                if std::mem::take(is_durable) {
                    disk.image = Some(state.clone());
                }
                disk.dies = None;
                return Err(Crashed);
            }
            Some((saves, _)) => *saves -= 1,
            None => {}
        }
        disk.image = Some(state.clone());
        Ok(())
    }
}

pub(super) enum Member {
    Ours(Box<Guarded<SharedDisk>>),
    Go(GoMember),
    Down,
}

struct SimNode {
    member: Member,
    disk: Rc<RefCell<Disk>>,
    is_go: bool,
    /// The incarnation number. Replies and timers of an earlier incarnation are discarded.
    life: u32,
    /// The history that this incarnation offers to watchers.
    history: Option<History>,
    /// The stamps of all configurations that were current in this incarnation.
    counted: Vec<Stamp>,
}

/// A client that wants to see every configuration of one member.
struct Watcher {
    at: MemberId,
    life: u32,
    seen: Stamp,
}

#[derive(Clone, Debug)]
pub(super) enum Call {
    Heartbeat(HBeat),
    Vote(ReqVote),
}

#[derive(Clone, Debug)]
pub(super) enum Reply {
    Heartbeat(HBeatReturn),
    Vote(ReqVoteReturn),
}

enum Event {
    Wake { at: MemberId, life: u32 },
    Call { from: MemberId, life: u32, to: MemberId, call: Call },
    Reply { to: MemberId, life: u32, from: MemberId, call: Call, reply: Reply },
}

/// The complete state of a simulation.
pub(super) struct World {
    pub(super) now: Duration,
    pub(super) random: Rng,
    pub(super) checks: Checks,
    /// Probability of losing a message, in thousandths.
    pub(super) loss: u64,
    pub(super) delay_max: Duration,
    /// The blocked links, as (sender, receiver).
    pub(super) cut: BTreeSet<(MemberId, MemberId)>,
    /// Probability that a writer's connection breaks before the response, in thousandths.
    pub(super) unanswered: u64,
    /// Whether each startup chooses a random size limit for configurations.
    pub(super) varies_limits: bool,
    /// The configurations that writers have read and will replace with conditional publications.
    read: Vec<(Stamp, Option<PublishId>)>,
    watchers: Vec<Watcher>,
    nodes: BTreeMap<MemberId, SimNode>,
    events: BTreeMap<(Duration, u64), Event>,
    sequence: u64,
    stores: u64,
}

pub(super) fn id(number: usize) -> MemberId {
    number.to_string().parse().expect("an id")
}

impl World {
    /// Creates Raftyard members 1 to `ours`, followed by `go` Go members. All members start stopped.
    pub(super) fn new(seed: u64, ours: usize, go: usize) -> World {
        let node = |number| SimNode {
            member: Member::Down,
            disk: Rc::default(),
            is_go: number > ours,
            life: 0,
            history: None,
            counted: Vec::new(),
        };
        World {
            now: Duration::ZERO,
            random: Rng::new(seed),
            checks: Checks::new(ours + go),
            loss: 0,
            delay_max: Duration::from_millis(5),
            cut: BTreeSet::new(),
            unanswered: 0,
            varies_limits: false,
            read: Vec::new(),
            watchers: Vec::new(),
            nodes: (1..=ours + go).map(|number| (id(number), node(number))).collect(),
            events: BTreeMap::new(),
            sequence: 0,
            stores: 0,
        }
    }

    pub(super) fn ids(&self) -> Vec<MemberId> {
        self.nodes.keys().cloned().collect()
    }

    pub(super) fn chance(&mut self, of_thousand: u64) -> bool {
        self.random.below(1000) < of_thousand
    }

    pub(super) fn is_up(&self, at: &MemberId) -> bool {
        !matches!(self.nodes[at].member, Member::Down)
    }

    /// Returns the protocol of a running Raftyard member.
    pub(super) fn protocol(&self, at: &MemberId) -> Option<&Protocol> {
        match &self.nodes[at].member {
            Member::Ours(member) => Some(member.protocol()),
            _ => None,
        }
    }

    pub(super) fn start(&mut self, at: &MemberId) {
        assert!(!self.is_up(at), "it runs already");
        let others: BTreeSet<_> = self.nodes.keys().filter(|other| *other != at).cloned().collect();
        self.stores += 1;
        let store = StoreId(NonZeroU64::new(self.stores).expect("counted from 1"));
        let seed = self.random.next_u64();
        let configuration_bytes_max = if self.varies_limits { [SMALL, 1 << 10][seed as usize % 2] } else { 1 << 10 };
        let now = self.now;
        let node = self.nodes.get_mut(at).expect("a member");
        node.life += 1;
        node.member = if node.is_go {
            Member::Go(GoMember::new(at, &others, now))
        } else {
            let durable = node.disk.borrow_mut().image.get_or_insert_with(|| Durable::fresh(store)).clone();
            self.checks.started(at, &durable);
            node.history = Some(History::new(durable.configuration.clone()));
            node.counted = vec![durable.configuration.stamp];
            let settings = Settings {
                id: at.clone(),
                url: format!("{at}:1"),
                others,
                heartbeat_interval: HEARTBEAT,
                election_timeout_min: ELECTION_MIN,
                election_timeout_max: ELECTION_MAX,
                publish_timeout: Duration::from_secs(5),
                configuration_bytes_max,
                publishes_max: 4,
            };
            let protocol = Protocol::new(settings, durable, seed, now);
            Member::Ours(Box::new(Guarded::new(protocol, SharedDisk(Rc::clone(&node.disk)))))
        };
        let life = node.life;
        self.push(Duration::ZERO, Event::Wake { at: at.clone(), life });
    }

    pub(super) fn kill(&mut self, at: &MemberId) {
        let node = self.nodes.get_mut(at).expect("a member");
        node.member = Member::Down;
        node.disk.borrow_mut().dies = None;
    }

    /// Makes the member crash in an upcoming save: either before the state is durable, or after that but before any output is
    /// sent.
    pub(super) fn kill_in_save(&mut self, at: &MemberId, after: u64, is_durable: bool) {
        self.nodes[at].disk.borrow_mut().dies = Some((after, is_durable));
    }

    /// Kills the member and erases its disk.
    pub(super) fn wipe(&mut self, at: &MemberId) {
        self.kill(at);
        self.nodes[at].disk.borrow_mut().image = None;
        self.checks.wiped(at);
    }

    /// Modifies the durable state of a stopped member.
    pub(super) fn edit_disk(&mut self, at: &MemberId, edit: impl FnOnce(&mut Durable)) {
        assert!(!self.is_up(at), "a running member doesn't look at its disk");
        edit(self.nodes[at].disk.borrow_mut().image.as_mut().expect("it ran before"));
    }

    pub(super) fn publish(&mut self, at: &MemberId) {
        let (id, bytes) = self.checks.next_publication();
        self.turn(at, |protocol, now| protocol.handle_publish(now, id, None, bytes));
    }

    /// Publishes a configuration that exceeds the size limit of some members.
    pub(super) fn publish_large(&mut self, at: &MemberId) {
        let (id, bytes) = self.checks.next_publication();
        let bytes = [&bytes[..], &[b'#'; SMALL]].concat();
        self.turn(at, |protocol, now| protocol.handle_publish(now, id, None, bytes.into()));
    }

    /// A writer reads this member's current configuration.
    pub(super) fn read(&mut self, at: &MemberId) {
        let Some(protocol) = self.protocol(at) else { return };
        let Configuration { stamp, bytes } = &protocol.durable().configuration;
        let read = (*stamp, publication(bytes));
        self.read.push(read);
    }

    /// The writer that read most recently publishes conditionally on the stamp that it read.
    pub(super) fn replace(&mut self, at: &MemberId) {
        let Some((stamp, read)) = self.read.pop() else { return };
        let (id, bytes) = self.checks.next_replacement(read);
        self.turn(at, |protocol, now| protocol.handle_publish(now, id, Some(stamp), bytes));
    }

    /// Adds a watcher, and lets every watcher request its next configuration.
    pub(super) fn watch(&mut self, at: &MemberId) {
        self.watchers.push(Watcher { at: at.clone(), life: 0, seen: Stamp::default() });
        for watcher in &mut self.watchers {
            let node = &self.nodes[&watcher.at];
            let Some(history) = node.history.as_ref().filter(|_| matches!(node.member, Member::Ours(_))) else {
                continue;
            };
            let Some(next) = history.next(watcher.seen) else { continue };
            assert!(next.stamp > watcher.seen, "who watches sees no older one");
            assert_eq!(history.bytes(next.stamp), Some(next.bytes), "it can be sent");
            if watcher.life == node.life {
                let between = node.counted.iter().filter(|stamp| (watcher.seen..next.stamp).contains(stamp)).count();
                assert_eq!(between, 1, "who watched missed some at member {}", watcher.at);
            }
            (watcher.life, watcher.seen) = (node.life, next.stamp);
        }
    }

    /// Passes an input to a Raftyard member, and executes its outputs.
    pub(super) fn turn<T>(&mut self, at: &MemberId, handle: impl FnOnce(&mut Protocol, Duration) -> T) -> Option<T> {
        let now = self.now;
        let Member::Ours(member) = &mut self.nodes.get_mut(at).expect("a member").member else { return None };
        let Ok((answer, outputs)) = member.turn(|protocol| handle(protocol, now)) else {
            self.kill(at);
            return None;
        };
        self.checks.after_turn(at, member.protocol());
        for output in outputs {
            match output {
                Output::Heartbeat(to, beat) => self.send(at, &to, Call::Heartbeat(beat)),
                Output::Vote(to, request) => self.send(at, &to, Call::Vote(request)),
                Output::Taken(configuration) => {
                    self.checks.taken(at, &configuration);
                    let node = self.nodes.get_mut(at).expect("a member");
                    node.counted.push(configuration.stamp);
                    node.history.as_ref().expect("it runs").add(configuration);
                }
                Output::Published(id, _) if self.unanswered > 0 && self.random.below(1000) < self.unanswered => {
                    self.checks.unanswered(id);
                }
                Output::Published(id, result) => self.checks.published(id, result),
                Output::Refused(..) | Output::Problem(_) => {}
            }
        }
        Some(answer)
    }

    /// Processes events until the time `end`.
    pub(super) fn run_until(&mut self, end: Duration) {
        while let Some(entry) = self.events.first_entry()
            && entry.key().0 <= end
        {
            let ((at, _), event) = entry.remove_entry();
            self.now = self.now.max(at);
            self.handle(event);
        }
        self.now = end;
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        self.run_until(self.now + time);
    }

    fn push(&mut self, after: Duration, event: Event) {
        self.sequence += 1;
        self.events.insert((self.now + after, self.sequence), event);
    }

    fn send(&mut self, from: &MemberId, to: &MemberId, call: Call) {
        let life = self.nodes[from].life;
        let event = Event::Call { from: from.clone(), life, to: to.clone(), call };
        self.schedule_delivery(from, to, event);
    }

    fn schedule_delivery(&mut self, from: &MemberId, to: &MemberId, event: Event) {
        let loss = self.loss;
        if self.cut.contains(&(from.clone(), to.clone())) || self.chance(loss) {
            return;
        }
        let after = self.random.micros(100, self.delay_max.as_micros() as u64);
        self.push(after, event);
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Wake { at, life } => self.wake(&at, life),
            Event::Call { from, life, to, call } => {
                let Some(reply) = self.answer(&from, &to, &call) else { return };
                if let (Call::Vote(request), Reply::Vote(ReqVoteReturn { vote_granted: true, .. })) = (&call, &reply) {
                    self.checks.granted(&to, request.term, &from);
                }
                let event = Event::Reply { to: from.clone(), life, from: to.clone(), call, reply };
                self.schedule_delivery(&to, &from, event);
            }
            Event::Reply { to, life, from, call, reply } if self.nodes[&to].life == life => {
                self.take_reply(&to, &from, call, reply);
            }
            Event::Reply { .. } => {}
        }
    }

    fn wake(&mut self, at: &MemberId, life: u32) {
        let now = self.now;
        let node = self.nodes.get_mut(at).expect("a member");
        if node.life != life {
            return;
        }
        if let Member::Go(member) = &mut node.member {
            for (to, call) in member.tick(now) {
                self.send(at, &to, call);
            }
            return self.push(HEARTBEAT, Event::Wake { at: at.clone(), life });
        }
        if self.protocol(at).is_some_and(|protocol| protocol.next_deadline() <= now) {
            self.turn(at, Protocol::handle_time);
        }
        // Poll instead of scheduling the exact deadline, because other events can move the deadline.
        if self.is_up(at) {
            self.push(Duration::from_millis(10), Event::Wake { at: at.clone(), life });
        }
    }

    fn answer(&mut self, from: &MemberId, to: &MemberId, call: &Call) -> Option<Reply> {
        if let Member::Go(member) = &mut self.nodes.get_mut(to).expect("a member").member {
            return member.answer(self.now, call);
        }
        match call {
            Call::Heartbeat(beat) => {
                let answer = self.turn(to, |protocol, now| protocol.handle_heartbeat(now, beat))?.ok()?;
                assert!(answer.success || answer.term >= beat.term, "a refusal never names a lower term");
                Some(Reply::Heartbeat(answer))
            }
            Call::Vote(request) => {
                let answer = self.turn(to, |protocol, now| protocol.handle_vote(now, request))?;
                if answer.vote_granted {
                    self.checks.voted(to, request.term, from);
                }
                Some(Reply::Vote(answer))
            }
        }
    }

    fn take_reply(&mut self, at: &MemberId, from: &MemberId, call: Call, reply: Reply) {
        if let Member::Go(member) = &mut self.nodes.get_mut(at).expect("a member").member {
            return member.take_reply(&call, &reply);
        }
        self.turn(at, |protocol, now| match (call, reply) {
            (Call::Heartbeat(beat), Reply::Heartbeat(answer)) => match Stamp::new(beat.term, beat.version) {
                Some(sent) => protocol.handle_heartbeat_answer(now, from, sent, &answer),
                None => protocol.handle_probe_answer(now, from, &answer),
            },
            (Call::Vote(request), Reply::Vote(answer)) => {
                let asked = Term::new(request.term).expect("a candidate's own term");
                protocol.handle_vote_answer(now, from, asked, &answer);
            }
            _ => unreachable!("a reply is of its call's kind"),
        });
    }
}

/// Parses the publication id from the bytes of a configuration.
pub(super) fn publication(bytes: &[u8]) -> Option<PublishId> {
    let text = std::str::from_utf8(bytes).expect("the simulation publishes text");
    Some(PublishId(text.strip_prefix("p: ")?.lines().next()?.parse().expect("a number")))
}
