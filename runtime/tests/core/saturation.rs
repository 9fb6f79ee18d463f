//! A core whose disk is saturated. The disk completes one round of operations per step, and a batch has at most four large
//! commands.

use crate::harness::{PendingProposal, SingleCore, group_config, overload, try_response};
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, Instant, LogPosition};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::group::{Commands, Responses, StateMachine};
use raftyard_runtime::request::{NotProposed, ProposeError, ReadMode, Request};
use std::sync::Arc;
use std::time::Duration;

const LARGE_BYTES: usize = 64 << 10;
/// The large commands that fill a batch.
const PER_BATCH: usize = 4;
const STEP: Duration = Duration::from_millis(100);
/// This group gets no large commands.
const QUIET: u64 = 1000;

/// Has no state, so everything that it has applied is durable.
#[derive(Default)]
struct Stateless(LogPosition);

impl StateMachine for Stateless {
    fn durable(&self) -> Option<Base> {
        Some(Base { position: self.0, ..Base::initial(Arc::new(Configuration::joining())) })
    }

    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        commands.for_each(|command| self.0 = LogPosition { index: command.index, term: command.term });
    }
}

/// The outcomes of the large commands.
#[derive(Debug, Default)]
struct Outcomes {
    applied: usize,
    rejected_at_once: usize,
    rejected_later: usize,
    unknown: usize,
}

struct Saturated {
    sim: SingleCore,
    groups: u64,
    offered: u64,
    pending: Vec<PendingProposal>,
    outcomes: Outcomes,
}

impl Saturated {
    fn new(groups: u64) -> Saturated {
        Saturated::with_segments(groups, 1 << 20)
    }

    fn with_segments(groups: u64, segment_bytes: u64) -> Saturated {
        let config = CoreConfig { entry_bytes_max: LARGE_BYTES, retain_bytes: 16 << 10, ..CoreConfig::default() };
        let mut sim = SingleCore::with_segments(config, |_| Stateless::default(), segment_bytes);
        (1..=groups).chain([QUIET]).for_each(|group| sim.create_group(group, 1).expect("a new group"));
        sim.advance(Duration::from_secs(3));
        sim.hold_disk = true;
        Saturated { sim, groups, offered: 0, pending: Vec::new(), outcomes: Outcomes::default() }
    }

    /// Offers `count` large commands, and lets the disk complete one batch.
    fn step(&mut self, count: usize) {
        let data = Bytes::from_static(&[7; LARGE_BYTES]);
        let mut offer = |_| {
            self.offered += 1;
            let group = GroupId(1 + self.offered % self.groups);
            self.sim.request(|reply| Request::Propose { group, data: data.clone(), reply })
        };
        let new: Vec<_> = (0..count).map(&mut offer).collect();
        self.sim.turn();
        for proposal in new {
            match try_response(&proposal) {
                None => self.pending.push(proposal),
                Some(response) => {
                    let delay = overload(&response).retry_after;
                    assert!((Duration::from_millis(100)..=Duration::from_secs(1)).contains(&delay), "{delay:?}");
                    self.outcomes.rejected_at_once += 1;
                }
            }
        }
        self.sim.advance(STEP);
        self.sim.complete_io();
        self.sim.settle();
        self.pending.retain(|proposal| {
            *match try_response(proposal) {
                None => return true,
                Some(Ok(_)) => &mut self.outcomes.applied,
                Some(Err(ProposeError::NotProposed(NotProposed::Overloaded(_)))) => &mut self.outcomes.rejected_later,
                Some(Err(_)) => &mut self.outcomes.unknown,
            } += 1;
            false
        });
    }

    fn run(&mut self, steps: usize, times_capacity: usize) {
        (0..steps).for_each(|_| self.step(times_capacity * PER_BATCH));
    }

    /// The size of the live records, and of the log's files.
    fn log_bytes(&mut self) -> (u64, u64) {
        let health = self.sim.call(|reply| Request::Health { reply }).expect("the core runs").remove(0);
        (health.disk.live_bytes, health.disk.file_bytes)
    }
}

#[test]
fn log_stays_bounded_although_every_batch_is_full_and_every_segment_has_a_live_record() {
    let mut core = Saturated::new(8);
    for _ in 0..400 {
        drop(core.sim.propose(QUIET, b"live"));
        core.run(1, 2);
        let (live, files) = core.log_bytes();
        assert!(live < 3 << 20 && files < 16 << 20, "{live} live bytes in {files} bytes of files");
    }
    assert!(core.outcomes.applied * LARGE_BYTES > 40 << 20, "{:?}", core.outcomes);
}

#[test]
fn operations_complete_within_a_few_batches_while_other_groups_saturate_the_disk() {
    // A segment must outlast the preparation of its successor, so that the disk writes a batch in every step.
    let mut core = Saturated::with_segments(100, 4 << 20);
    drop(core.sim.propose(QUIET, b"first"));
    core.run(30, 10);
    let read = core.sim.request(|reply| Request::Read {
        group: GroupId(QUIET),
        mode: ReadMode::Index,
        query: "".into(),
        reply,
    });
    core.sim.settle();
    assert!(matches!(read.try_recv(), Ok(Ok(_))), "a read needs no batch");

    let write = core.sim.propose(QUIET, b"small");
    let compaction = core.sim.compact(QUIET, 1);
    let creation = core.sim.request(|reply| Request::CreateGroup { config: group_config(2000, &[1]), reply });
    core.run(4, 10);
    assert!(matches!(try_response(&write), Some(Ok(_))));
    assert_eq!((compaction.try_recv(), creation.try_recv()), (Ok(Ok(())), Ok(Ok(()))));
}

/// The commands that a closed loop completes in 100 steps.
fn peak(groups: u64) -> usize {
    let mut core = Saturated::new(groups);
    for step in 0..150 {
        core.outcomes.applied *= usize::from(step != 50);
        core.step(4 * PER_BATCH - core.pending.len());
    }
    core.outcomes.applied
}

#[test]
fn overload_keeps_the_disk_busy_and_rejects_the_excess_at_once() {
    for (groups, times_capacity) in [(1, 2), (1, 10), (16, 2), (16, 10), (500, 2), (500, 10)] {
        let (mut core, peak) = (Saturated::new(groups), peak(groups));
        core.run(50, times_capacity);
        let at_first = std::mem::take(&mut core.outcomes);
        core.run(100, times_capacity);
        let Outcomes { applied, rejected_at_once, rejected_later, unknown } = core.outcomes;
        let case = format!("{groups} groups at {times_capacity} times: {at_first:?}, then {:?}", core.outcomes);
        assert!(applied * 10 >= peak * 9 && rejected_later * 20 <= rejected_at_once, "{case}");
        assert_eq!(at_first.unknown + unknown, 0, "{case}");
    }
}

#[test]
fn burst_that_can_complete_in_time_is_not_rejected() {
    for groups in [8, 56] {
        let mut core = Saturated::new(groups);
        core.step(14 * PER_BATCH);
        core.run(40, 0);
        assert_eq!(core.outcomes.applied, 14 * PER_BATCH, "{groups} groups: {:?}", core.outcomes);
    }
}

/// A core with an idle disk and the groups `1..=groups`.
fn idle_core(config: CoreConfig, groups: u64) -> SingleCore {
    let config = CoreConfig { entry_bytes_max: LARGE_BYTES, ..config };
    let mut sim = SingleCore::with_machines(config, |_| Stateless::default(), Instant(0));
    (1..=groups).for_each(|group| sim.create_group(group, 1).expect("a new group"));
    sim.advance(Duration::from_secs(3));
    sim
}

/// Lets the disk complete `count` batches, each of which takes `millis`.
fn write_batches(sim: &mut SingleCore, count: usize, millis: u64) {
    sim.hold_disk = true;
    for _ in 0..count {
        sim.settle();
        sim.advance(Duration::from_millis(millis));
        sim.complete_io();
        sim.settle();
    }
}

fn count_applied(proposals: &[PendingProposal]) -> usize {
    proposals.iter().filter(|proposal| matches!(try_response(proposal), Some(Ok(_)))).count()
}

#[test]
fn window_grows_although_a_single_write_is_slow() {
    let mut sim = idle_core(CoreConfig::default(), 1);
    drop(sim.propose(1, b"alone"));
    write_batches(&mut sim, 1, 600);
    let mut proposals = Vec::new();
    for _ in 0..30 {
        proposals.extend((0..16).map(|_| sim.propose(1, b"x")));
        write_batches(&mut sim, 1, 600);
    }
    let applied = count_applied(&proposals);
    assert!(applied > 300, "{applied} of 480, although 16 commands fit into any batch");
}

#[test]
fn burst_is_not_rejected_because_a_single_write_is_slow() {
    let mut sim = idle_core(CoreConfig::default(), 1);
    drop(sim.propose(1, b"alone"));
    write_batches(&mut sim, 1, 600);
    let burst: Vec<_> = (0..20).map(|_| sim.propose(1, b"x")).collect();
    write_batches(&mut sim, 8, 600);
    assert_eq!(count_applied(&burst), 20);
}

#[test]
fn one_stall_of_the_disk_does_not_reject_a_later_burst_to_idle_groups() {
    let mut sim = idle_core(CoreConfig::default(), 201);
    drop(sim.propose(201, b"stalls"));
    write_batches(&mut sim, 1, 600);
    sim.hold_disk = false;
    sim.advance(Duration::from_millis(300));
    let burst: Vec<_> = (1..=200).map(|group| sim.propose(group, b"x")).collect();
    write_batches(&mut sim, 100, 30);
    assert_eq!(count_applied(&burst), 200);
}

#[test]
fn overload_is_forgotten_while_the_group_is_idle() {
    let mut core = Saturated::new(1);
    core.run(50, 10);
    core.run(60, 0);
    core.sim.hold_disk = false;
    core.sim.advance(Duration::from_secs(60));
    let burst: Vec<_> = (0..4).map(|_| core.sim.propose(1, &[7; LARGE_BYTES])).collect();
    core.sim.advance(Duration::from_secs(1));
    assert_eq!(count_applied(&burst), 4);
}

#[test]
fn large_command_is_accepted_eventually_while_small_commands_overload_its_group() {
    let mut sim = idle_core(CoreConfig { turn_share: 1, ..CoreConfig::default() }, 1);
    let mut large = Vec::new();
    for step in 0..400 {
        if step >= 100 && step % 5 == 0 {
            large.push(sim.propose(1, &[7; LARGE_BYTES]));
        }
        (0..40).for_each(|_| drop(sim.propose(1, &[7; 200])));
        write_batches(&mut sim, 1, 100);
    }
    assert!(count_applied(&large) > 0, "none of {} attempts in 30 s", large.len());
}

#[test]
fn waiting_proposal_is_not_appended_shortly_before_its_deadline() {
    for offset in [0, 250] {
        let (heartbeat_interval, proposal_timeout) = (Duration::from_millis(500), Duration::from_millis(200));
        let mut sim = idle_core(CoreConfig { heartbeat_interval, proposal_timeout, ..CoreConfig::default() }, 1);
        sim.advance(Duration::from_millis(offset));
        let burst: Vec<_> = (0..60).map(|_| sim.propose(1, &[7; LARGE_BYTES])).collect();
        write_batches(&mut sim, 40, 30);
        let is_unknown =
            |proposal: &&PendingProposal| matches!(try_response(proposal), Some(Err(ProposeError::Unknown(_))));
        assert_eq!(burst.iter().filter(is_unknown).count(), 0, "offset {offset}");
    }
}
