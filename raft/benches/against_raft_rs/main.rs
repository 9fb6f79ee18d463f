//! Compares this crate with raft-rs 0.7: the time and allocations per proposal, and the memory of an idle group. Run it with
//! `cargo bench -p raftyard-raft`.
//!
//! Both sides do the same work. Three replicas run in one process. Messages are delivered immediately without serialization, and
//! writes are copied to a vector and are durable immediately. Each proposal is appended, persisted by all three replicas,
//! committed and applied. Followers learn of a commit with the next message. The commands have 128 bytes and are built
//! beforehand; sharing them costs one allocation per proposal on both sides. The rounds of the two sides alternate, and the
//! median of each side is reported.
//!
//! A batch is proposed in one turn. raft-rs gets the batch as one message, which is cheaper than calling its `propose` for each
//! command. The result with `propose` is printed on the next row.

mod ours;
mod theirs;

use bytes::Bytes;
use raftyard_testkit::three_replicas::Replicas as Ours;
use raftyard_testkit::{Rng, allocations};
use std::time::Instant;

/// raft-rs with each batch proposed as one message.
type Theirs = theirs::Theirs<true>;
/// raft-rs with one call to `propose` per command.
type OneByOne = theirs::Theirs<false>;

#[global_allocator]
static ALLOCATOR: allocations::CountingAllocator = allocations::CountingAllocator;

const COMMAND_BYTES: usize = 128;
const GROUPS: usize = 10_000;
const ROUNDS: usize = 9;
/// Number of proposals per round.
const HOT: usize = 64 * 1_024;
const SPREAD: usize = 64 * 512;

/// Three replicas of a group; the first leads.
trait Trio: Sized {
    type Shared: Default;

    fn elected(group: u64, shared: &Self::Shared) -> Self;
    /// Proposes a batch, and runs until all three replicas are idle.
    fn propose(&mut self, commands: &mut Vec<Bytes>);
    fn beat(&mut self);
    /// Discards the applied entries.
    fn compact(&mut self);
    fn applied(&self) -> [u64; 3];
    /// The size in bytes of the idle leader and of a follower.
    fn sizes(self) -> [usize; 2];
}

/// The groups of one implementation, and the durations of their rounds.
struct Side<T> {
    groups: Vec<T>,
    nanos: Vec<f64>,
}

impl<T: Trio> Side<T> {
    fn new(count: usize) -> Side<T> {
        let shared = T::Shared::default();
        Side { groups: (0..count).map(|group| T::elected(group as u64, &shared)).collect(), nanos: Vec::new() }
    }

    /// Runs one round, which sends each batch to a random group. The groups are compacted afterwards, outside the measurement.
    fn round(&mut self, proposals: usize, batch: usize, seed: u64) {
        let picks: Vec<usize> = picks(seed, self.groups.len()).take(proposals / batch).collect();
        let mut batches: Vec<Vec<Bytes>> = picks.iter().map(|_| (0..batch).map(|_| command()).collect()).collect();
        let begin = Instant::now();
        for (group, commands) in picks.iter().zip(&mut batches) {
            self.groups[*group].propose(commands);
        }
        self.nanos.push(begin.elapsed().as_nanos() as f64 / proposals as f64);
        for group in &mut self.groups {
            group.beat();
            let [leader, others @ ..] = group.applied();
            assert!(others.iter().all(|applied| *applied == leader), "all have applied everything");
            group.compact();
        }
    }
}

fn command() -> Bytes {
    Bytes::from(vec![7; COMMAND_BYTES])
}

fn picks(seed: u64, groups: usize) -> impl Iterator<Item = usize> {
    let mut rng = Rng::new(seed);
    std::iter::repeat_with(move || rng.index(groups))
}

/// Returns the minimum, the median and the maximum.
fn quantiles(mut values: Vec<f64>) -> [f64; 3] {
    values.sort_by(f64::total_cmp);
    [values[0], values[values.len() / 2], values[values.len() - 1]]
}

fn time<T: Trio>(what: &str, groups: usize, proposals: usize, batch: usize) {
    let (mut ours, mut theirs) = (Side::<Ours>::new(groups), Side::<T>::new(groups));
    for round in 0..=ROUNDS as u64 {
        // Alternate which side runs first.
        if round % 2 == 0 {
            ours.round(proposals, batch, round);
            theirs.round(proposals, batch, round);
        } else {
            theirs.round(proposals, batch, round);
            ours.round(proposals, batch, round);
        }
    }
    // Skip the first round, which is the warm-up.
    let [ours, theirs] = [ours.nanos, theirs.nanos].map(|nanos| quantiles(nanos[1..].to_vec()));
    let spread = |[least, _, most]: [f64; 3]| format!("{least:.0}..{most:.0}");
    row(what, ours[1], theirs[1], &format!("{} / {}", spread(ours), spread(theirs)));
}

fn allocations<T: Trio>(batch: usize) -> f64 {
    const BATCHES: usize = 256;
    let mut trio = T::elected(1, &T::Shared::default());
    let mut batches: Vec<Vec<Bytes>> = (0..2 * BATCHES).map(|_| (0..batch).map(|_| command()).collect()).collect();
    let (warm, counted) = batches.split_at_mut(BATCHES);
    warm.iter_mut().for_each(|commands| trio.propose(commands));
    let count = allocations::count(|| counted.iter_mut().for_each(|commands| trio.propose(commands)));
    count as f64 / (BATCHES * batch) as f64
}

fn sizes<T: Trio>() -> [f64; 2] {
    // State that groups share is not counted.
    let shared = T::Shared::default();
    let mut trio = T::elected(1, &shared);
    trio.beat();
    trio.sizes().map(|bytes| bytes as f64)
}

fn row(what: &str, ours: f64, theirs: f64, spread: &str) {
    println!("{what:<44} {ours:>10.2} {theirs:>10.2} {:>8.2}   {spread}", theirs / ours);
}

fn main() {
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let cpu = cpu.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or("unknown");
    println!("{}; one thread; {ROUNDS} rounds each, alternating, medians\n", cpu.trim_start_matches(['\t', ' ', ':']));
    println!("{:<44} {:>10} {:>10} {:>8}   least..most of both", "", "ours", "raft-rs", "times");
    time::<Theirs>("ns a proposal, 1 group, batch 1", 1, HOT / 4, 1);
    time::<Theirs>("ns a proposal, 1 group, batch 64", 1, HOT, 64);
    time::<OneByOne>("  proposed one by one", 1, HOT, 64);
    time::<Theirs>("ns a proposal, 10,000 groups, batch 1", GROUPS, SPREAD / 2, 1);
    time::<Theirs>("ns a proposal, 10,000 groups, batch 64", GROUPS, SPREAD, 64);
    time::<OneByOne>("  proposed one by one", GROUPS, SPREAD, 64);
    let ([leader, follower], [their_leader, their_follower]) = (sizes::<Ours>(), sizes::<Theirs>());
    row("bytes an idle leader of three", leader, their_leader, "");
    row("bytes an idle follower", follower, their_follower, "");
    row("allocations a proposal, batch 1", allocations::<Ours>(1), allocations::<Theirs>(1), "");
    row("allocations a proposal, batch 64", allocations::<Ours>(64), allocations::<Theirs>(64), "");
    row("  proposed one by one", allocations::<Ours>(64), allocations::<OneByOne>(64), "");
}
