//! Differential tests against raft-rs. Each group mixes replicas of this crate ("ours") with replicas of raft-rs ("theirs"), and
//! messages are translated between them. A bug in either, or a different reading of the paper, shows up as diverging logs, a
//! second leader, or a lost committed entry.
//!
//! The mixed groups do not use membership changes, snapshots or reads:
//!
//! - **Membership changes.** In this crate, a configuration takes effect when its entry is appended, and the new majority commits
//!   it. In raft-rs, it takes effect when it is applied, and the old majority commits it. Each rule is safe alone, but the mix is
//!   not. Suppose that our leader A shrinks {A, B, C, D} to {A, B, C}, then to {A, B}, then to {A}, and commits the last step
//!   alone. B runs raft-rs and has the first two changes in its log, but does not know that they are committed. It still uses {A,
//!   B, C, D}, so B, C and D can elect it without the third change. No translation of the entries can fix that.
//! - **Snapshots** in raft-rs need a state machine, so these tests never compact a log.
//! - **Reads** by read index can be stale in raft-rs, as the `reads` module shows.
//!
//! `RAFTYARD_SEED=n` runs and traces one schedule. `RAFTYARD_ORACLE_SCHEDULES=n` sets the number of schedules.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

mod group;
mod invariants;
mod ours;
mod packet;
mod reads;
mod replica;
mod schedule;
mod theirs;
mod totals;
mod translate;

use totals::Totals;

const RNG_STREAM: u64 = 0x0AC1E;

const SCHEDULES: u64 = 500;

#[test]
fn groups_mixed_with_raft_rs_stay_consistent() {
    let number = |name| std::env::var(name).ok().map(|s| s.parse::<u64>().expect("a number"));
    let (only, schedules) = (number("RAFTYARD_SEED"), number("RAFTYARD_ORACLE_SCHEDULES").unwrap_or(SCHEDULES));
    let mut totals = Totals::default();
    for seed in only.map_or(0..schedules, |seed| seed..seed + 1) {
        match std::panic::catch_unwind(|| schedule::run(seed, only.is_some())) {
            Ok(one) => totals.add(&one),
            Err(panic) => {
                eprintln!("schedule {seed} failed; run it alone with RAFTYARD_SEED={seed}");
                std::panic::resume_unwind(panic);
            }
        }
    }
    println!("{totals}");
    let missing: Vec<_> = totals.all().into_iter().filter(|(_, count)| *count == 0).collect();
    assert!(only.is_some() || schedules < SCHEDULES || missing.is_empty(), "never seen: {missing:?}");
}
