//! Runs a small number of simulator schedules. `scripts/simulator/sim.sh` runs many more.

use raftyard_sim::{
    Coverage, Report, compare_shortcuts, lose_power_as_new_only_voter, run, run_corruption, run_drill, run_load,
    run_partitions,
};
use std::ops::Range;

/// Runs the seeds on two threads, and panics on the first violation.
fn run_all(seeds: Range<u64>) -> Vec<Report> {
    let middle = seeds.start + (seeds.end - seeds.start) / 2;
    let half = |seeds: Range<u64>| seeds.map(|seed| run(seed, false)).collect::<Result<Vec<_>, _>>();
    let (first, second) = std::thread::scope(|scope| {
        let second = scope.spawn(|| half(middle..seeds.end));
        (half(seeds.start..middle), second.join().expect("a violation is returned, not panicked"))
    });
    let fail = |violation| panic!("{violation}\nto reproduce: cargo run -p raftyard-sim --release -- trace --seed N");
    let mut reports = first.unwrap_or_else(fail);
    reports.extend(second.unwrap_or_else(fail));
    reports
}

/// CI runs a thousand schedules with the optimised build, and that run checks that they hit every class of events.
#[test]
fn invariants_hold_in_a_few_hundred_schedules() {
    assert_eq!(run_all(0..150).len(), 150);
    // These seeds include only a few drills of each kind, which do not reach every variant.
    for number in 150..400 {
        run_drill(number, false).unwrap_or_else(|violation| panic!("{violation}"));
    }
}

#[test]
fn silent_connections_are_replaced_and_slow_connections_stay() {
    for number in 2_000_000_000..2_000_000_012 {
        run_drill(number, false).unwrap_or_else(|violation| panic!("{violation}"));
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let (first, second) = (run_all(10_000..10_030), run_all(10_000..10_030));
    assert_eq!(first.len(), 30);
    for (seed, (first, second)) in (10_000..).zip(first.iter().zip(&second)) {
        assert_eq!(first.trace_hash, second.trace_hash, "seed {seed}");
        assert_eq!(first.coverage, second.coverage, "seed {seed}");
    }
    let mut traces: Vec<u64> = first.iter().map(|report| report.trace_hash).collect();
    traces.sort_unstable();
    traces.dedup();
    assert_eq!(traces.len(), 30, "different seeds give different traces");
}

/// CI compares more schedules with the optimised build.
#[test]
fn shortcuts_for_steady_groups_do_not_change_a_schedule() {
    for seed in 0..8 {
        compare_shortcuts(run, seed, false).unwrap_or_else(|violation| panic!("{violation}"));
    }
}

/// Tracing only adds the readable trace to the result.
#[test]
fn tracing_does_not_change_a_schedule() {
    for seed in 0..5 {
        let (untraced, traced) = (run(seed, false), run(seed, true));
        let (untraced, traced) = (untraced.expect("no violation"), traced.expect("no violation"));
        assert_eq!(untraced.trace_hash, traced.trace_hash, "seed {seed}");
        assert!(untraced.trace_lines.is_empty() && !traced.trace_lines.is_empty());
    }
}

/// CI runs many more of these schedules with the optimised build.
#[test]
fn partitions_survive_a_few_storms_deterministically() {
    let run = |seed| run_partitions(seed, false).unwrap_or_else(|violation| panic!("{violation}"));
    let mut coverage = Coverage::default();
    (0..8).for_each(|seed| coverage.add(&run(seed).coverage));
    for class in ["partition written", "split requested", "partition absorbed", "partition left a node"] {
        assert!(coverage.count(class) > 0, "never hit: {class}");
    }
    assert_eq!(run(0), run(0));
}

#[test]
fn no_write_is_lost_if_nodes_start_with_empty_volumes_or_an_old_copy() {
    for (seed, class) in [(16, "old copy of the first node started"), (7, "majority started with empty volumes")] {
        let report = run_partitions(seed, false).unwrap_or_else(|violation| panic!("{violation}"));
        assert!(report.coverage.count(class) > 0, "never hit: {class}");
    }
}

#[test]
fn a_replica_that_only_its_log_makes_the_only_voter_starts_closed_and_then_serves() {
    let is_store_older = |seed| lose_power_as_new_only_voter(seed).unwrap_or_else(|error| panic!("{error}"));
    assert!((0..20).any(is_store_older));
}

/// CI runs many more of these schedules with the optimised build.
#[test]
fn corruption_is_contained_and_repaired_in_a_few_storms() {
    let mut coverage = Coverage::default();
    for seed in 0..8 {
        coverage.add(&run_corruption(seed, false).unwrap_or_else(|violation| panic!("{violation}")).coverage);
    }

    assert!(coverage.count("replica outvoted") > 0 && coverage.count("backup checked") > 0);
}

#[test]
fn a_move_completes_although_only_the_departing_voter_has_sent_no_faulty_copy() {
    for seed in [1030, 1552] {
        run_corruption(seed, false).unwrap_or_else(|violation| panic!("{violation}"));
    }
}

/// Fourteen consecutive seeds cover each kind of work. Two of these seeds end with a store that stays slow.
#[test]
fn load_and_the_clusters_own_work_cause_no_verdict_of_failure() {
    let mut coverage = Coverage::default();
    for seed in 16..30 {
        let report = run_load(seed, false).unwrap_or_else(|violation| panic!("{violation}"));
        assert!(report.coverage.count("judgement checked") > 0);
        coverage.add(&report.coverage);
    }

    assert_eq!(coverage.count("slow store left behind"), 2);
    assert_eq!(coverage.count("slow store under pressure"), 1);
}

/// These schedules add a node and take no backup, so all their snapshots are copies.
#[test]
fn partitions_stay_linearizable_if_they_apply_commands_while_their_copies_are_read() {
    let mut coverage = Coverage::default();
    for seed in [43, 71, 99] {
        coverage.add(&run_load(seed, false).unwrap_or_else(|violation| panic!("{violation}")).coverage);
    }

    assert_eq!(coverage.count("work: addition"), 3);
    assert!(coverage.count("command applied during a chunk's read") > 0);
}

/// In this schedule, a former leader learns of its successor only after that successor has replaced it.
#[test]
fn the_check_of_zones_ignores_a_former_leader() {
    run_load(9_523, false).unwrap_or_else(|violation| panic!("{violation}"));
}

/// In this schedule, a voter has missed a split, and a move replaces it while it installs the child's snapshot.
#[test]
fn a_replaced_voter_may_finish_its_installation() {
    run_load(9_688, false).unwrap_or_else(|violation| panic!("{violation}"));
}

/// In this schedule, the operator requests a merge while its source is being copied to a node without the target.
#[test]
fn a_requested_merge_may_cancel_a_move_of_its_source() {
    run_load(15_241, false).unwrap_or_else(|violation| panic!("{violation}"));
}

/// In this schedule, a merge moves two replicas of its source while one of the old voters restarts.
#[test]
fn a_merge_keeps_the_spread_over_zones_during_a_restart() {
    run_load(13_346, false).unwrap_or_else(|violation| panic!("{violation}"));
}

/// In this schedule, the merge of an earlier attempt completes while a restore reads the two partitions.
#[test]
fn a_restore_survives_the_late_completion_of_its_merge() {
    run_load(223, false).unwrap_or_else(|violation| panic!("{violation}"));
}

/// In this schedule, a partition grows while one member has an older disk and the store of another member hangs.
#[test]
fn a_split_waits_until_its_child_can_have_a_majority() {
    run_partitions(1903, false).unwrap_or_else(|violation| panic!("{violation}"));
}

/// As above, but the store still completes its fsyncs, and its node has led the catalog.
#[test]
fn a_store_whose_writes_hang_harms_neither_a_split_nor_the_other_nodes() {
    run_partitions(18_377, false).unwrap_or_else(|violation| panic!("{violation}"));
}

/// In this drill, a follower's engine hangs while it installs a snapshot.
#[test]
fn a_follower_that_hangs_in_a_snapshot_is_reported_as_stalled() {
    run_drill(8_344, false).unwrap_or_else(|violation| panic!("{violation}"));
}

#[test]
fn a_leader_may_hold_its_log_for_a_snapshot_early_in_an_overload() {
    run_drill(4_313, false).unwrap_or_else(|violation| panic!("{violation}"));
}

#[test]
fn groups_with_one_proposal_in_flight_get_a_fair_share_of_a_saturated_link() {
    run_drill(5_213, false).unwrap_or_else(|violation| panic!("{violation}"));
}

#[test]
fn garbage_collection_keeps_up_with_a_follower_that_catches_up_after_a_restart() {
    run_drill(6_201, false).unwrap_or_else(|violation| panic!("{violation}"));
}

#[test]
fn a_move_completes_if_the_only_voter_that_stays_is_drained() {
    run_partitions(2_631, false).unwrap_or_else(|violation| panic!("{violation}"));
}
