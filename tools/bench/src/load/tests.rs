//! The client against a model of a cluster, in simulated time.

use super::*;
use crate::options::BenchArgs;
use crate::verify::Outcome;
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::progress::Progress;
use std::collections::{HashMap, HashSet, VecDeque};

const DONE: Answer = Answer::Done(LogIndex(1));

/// A cluster that serves requests sequentially. `serve` takes the node, group and value, and returns the reply and the
/// service time in microseconds.
struct Queue<F> {
    serve: F,
    now: u64,
    answers: VecDeque<(u64, usize, Answer)>,
}

impl<F: FnMut(u16, u32, Vec<u8>) -> (Answer, u64)> Backend for Queue<F> {
    fn nodes(&self) -> u16 {
        3
    }

    fn submit(&mut self, slot: usize, node: u16, group: u32, value: Option<Vec<u8>>) {
        let (answer, micros) = (self.serve)(node, group, value.unwrap_or_default());
        let free = self.answers.back().map_or(self.now, |last| last.0);
        self.answers.push_back((free + micros * 1000, slot, answer));
    }

    fn poll_reply(&mut self) -> Option<(usize, Answer)> {
        self.answers.pop_front_if(|first| first.0 <= self.now).map(|(_, slot, answer)| (slot, answer))
    }

    fn wait(&mut self, at_most: Duration) {
        self.now = self.answers.front().map_or(u64::MAX, |first| first.0).min(self.now + at_most.as_nanos() as u64);
    }

    fn now_nanos(&self) -> u64 {
        self.now
    }
}

/// Loads four groups through eight slots for a second, after a tenth of a second of warm-up.
pub(crate) fn run(rate: Option<u32>, serve: impl FnMut(u16, u32, Vec<u8>) -> (Answer, u64)) -> (Measurement, History) {
    let args = BenchArgs { groups: 4, value_bytes: 20, concurrency: 8, ..BenchArgs::default() };
    let mut client = Client::new(&args, Queue { serve, now: 0, answers: VecDeque::new() }, vec![0; 4], None);
    let plan = Plan { rate, warmup: Duration::from_millis(100), duration: Duration::from_secs(1) };
    let mut measurement = Measurement::default();
    client.run(plan, &mut measurement, &mut Progress::new(), &Interrupt::listen().expect("signals"));
    (measurement, client.history)
}

fn id(value: &[u8]) -> u64 {
    u64::from_le_bytes(*value.first_chunk().expect("8 bytes"))
}

#[test]
fn every_write_carries_its_id_and_is_recorded() {
    let mut proposed = Vec::new();
    let (measurement, history) = run(None, |_, group, value| {
        assert_eq!((value.len(), id(&value)), (20, proposed.len() as u64));
        proposed.push((group, value));
        (Answer::Done(LogIndex(proposed.len() as u64)), 1000)
    });
    assert_eq!(history.writes.len(), proposed.len());
    for (index, (write, (group, _))) in (1..).zip(history.writes.iter().zip(&proposed)) {
        assert_eq!((write.group.0, write.outcome), (u64::from(*group) + 1, Outcome::Acknowledged(LogIndex(index))));
    }
    assert_eq!(proposed.iter().map(|(group, _)| *group).collect::<HashSet<_>>(), HashSet::from([0, 1, 2, 3]));
    assert_ne!(proposed[0].1[8..], proposed[1].1[8..], "values differ");
    assert_eq!((measurement.writes.count(), measurement.throughput()), (1000, 1000.0), "without the warm-up");
}

#[test]
fn an_open_loop_reveals_a_stall_that_a_closed_loop_hides() {
    let stalls = |_, _, value: Vec<u8>| (DONE, if id(&value) == 1500 { 300_000 } else { 100 });
    let (closed, open) = (run(None, stalls).0, run(Some(5000), stalls).0);
    assert!(closed.latencies().micros_at(0.99) < 1000.0);
    assert!(open.latencies().micros_at(0.9) > 240_000.0);
    assert_eq!((open.writes.count(), open.unfinished.count()), (5000, 0));
    assert_eq!(open.intervals[3].latencies.count(), 0, "the timeline shows the stall");
}

#[test]
fn unfinished_operations_are_counted_with_their_waiting_time() {
    let (measurement, _) = run(Some(4000), |_, _, _| (DONE, 1000));
    assert_eq!((measurement.latencies().count(), measurement.throughput()), (4000, 1000.0));
    assert!(measurement.unfinished.count() > 3000 && measurement.unfinished.micros_at(0.5) > 400_000.0);
}

#[test]
fn a_leader_hint_redirects_the_same_value() {
    let mut values = HashMap::new();
    let (_, history) = run(None, |node, group, value| {
        assert_eq!(*values.entry(id(&value)).or_insert_with(|| value.clone()), value);
        let leader = group as u16 % 3;
        (if node == leader { DONE } else { Answer::Refused("not_leader", Retry::Leader(leader)) }, 1000)
    });
    assert!(history.errors["not_leader"] <= 2 * 8, "once learnt, the leader is asked first");
    assert_eq!(history.acknowledged, history.writes.len() as u64);
}

#[test]
fn without_a_hint_all_nodes_are_tried() {
    let refused = Answer::Refused("not_leader", Retry::NextNode);
    assert!(run(None, |node, _, _| (if node == 2 { DONE } else { refused }, 1000)).0.acknowledged() > 0);
}

#[test]
fn overload_causes_back_off_and_rejected_writes_count_as_not_proposed() {
    let (_, history) = run(None, |node, _, _| {
        assert_eq!(node, 0, "another node wouldn't help");
        (Answer::Refused("overloaded", Retry::Later), 10)
    });
    assert!((8000..9000).contains(&history.errors["overloaded"]), "each slot asks once a millisecond");
    assert!(history.writes.iter().all(|write| write.outcome == Outcome::NotProposed));
}

#[test]
fn an_unknown_outcome_is_never_proposed_again() {
    let mut seen = HashSet::new();
    let (measurement, history) = run(Some(100), |_, _, value| {
        assert!(seen.insert(id(&value)), "proposed twice");
        (Answer::Unknown("unknown"), 1000)
    });
    assert!(history.writes.iter().all(|write| write.outcome == Outcome::Unknown));
    assert_eq!(history.unknown, 110);
    assert_eq!((history.errors["unknown"], measurement.unfinished.count(), measurement.acknowledged()), (110, 100, 0));
}

#[test]
fn operations_without_a_reply_count_as_unfinished() {
    let (measurement, _) = run(Some(100), |_, _, value| (DONE, if id(&value) == 50 { 60_000_000 } else { 100 }));
    assert_eq!((measurement.writes.count(), measurement.unfinished.count()), (40, 60));
}

#[test]
fn preloading_repeats_a_failed_write_with_a_new_id() {
    let args = BenchArgs { groups: 4, records: Some(300), ..BenchArgs::default() };
    let mut loaded = HashSet::new();
    let serve = |_, record, value: Vec<u8>| match id(&value) {
        3 => (Answer::Unknown("unknown"), 1),
        4 => (Answer::Refused("unavailable", Retry::Later), 1),
        _ => {
            loaded.insert(record);
            (DONE, 1)
        }
    };

    let mut backend = Queue { serve, now: 0, answers: VecDeque::new() };
    let mut history = History::default();
    let interrupt = Interrupt::listen().expect("signals");
    preload(&args, &mut backend, &mut history, &mut Progress::new(), &interrupt).expect("preloaded");

    assert_eq!(loaded, (0..300).collect::<HashSet<_>>());
    assert_eq!((history.writes.len(), history.unknown), (302, 1));
}
