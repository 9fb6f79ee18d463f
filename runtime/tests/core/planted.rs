//! Checks that each planted bug makes its test fail. Planting a bug affects the whole process, so
//! `scripts/simulator/bugs.sh` runs this test separately from the others.

use raftyard_raft::planted::{Bug, plant};

const TESTS: &[(Bug, fn())] = &[
    (Bug::MembersOfOldLog, crate::snapshots::receiving::a_replica_uses_the_membership_of_its_snapshot_after_a_crash),
    (Bug::PlaceNotFree, crate::membership::a_change_that_needs_two_replicas_on_one_node_is_rejected),
    (
        Bug::HelpNotAwaited,
        crate::snapshots::sending::a_leader_does_not_step_down_while_its_majority_waits_for_a_snapshot,
    ),
    (Bug::CutUnderSnapshot, crate::snapshots::compaction::a_log_retains_the_entries_after_a_snapshot_in_transfer),
    (Bug::WaitForgotten, crate::moves::stalls::a_follower_gets_its_snapshot_after_the_leaders_move_is_aborted),
    (Bug::NoneForEver, crate::snapshots::sending::a_state_machine_that_returned_no_snapshot_is_asked_again),
    (
        Bug::AnsweredOnce,
        crate::snapshots::sending::snapshot_progress_is_reported_again_when_the_leader_becomes_reachable,
    ),
    (Bug::LateSnapshotHeard, crate::snapshots::receiving::a_deposed_leader_does_not_abort_the_current_leaders_snapshot),
    (Bug::OfferedAtOnce, crate::snapshots::sending::a_leader_backs_off_when_a_peer_rejects_snapshots),
    (Bug::UncommittedStay, crate::admission::log_memory::groups_without_a_majority_do_not_exhaust_the_log_memory),
    (Bug::EndNotContained, crate::state_machines::a_panic_while_dropping_a_state_machine_does_not_stop_the_core),
    (Bug::MoveAwaited, crate::moves::stalls::requests_to_a_moving_group_time_out),
    (Bug::SameReplacement, crate::lifecycle::replacement::a_lost_replacement_is_replaced_under_a_new_id),
    (Bug::OpenedTwice, crate::lifecycle::replacement::a_state_machine_is_closed_before_its_replacement_opens),
    (Bug::HandedToFailed, crate::leadership::balancing::leadership_is_not_transferred_to_a_failed_replica),
    (Bug::RemovedStays, crate::lifecycle::removal::a_replica_that_missed_its_removal_can_be_removed),
    (Bug::LearnerNotTold, crate::lifecycle::removal::a_learner_that_missed_its_removal_can_be_removed),
    (Bug::AgreementFromBefore, crate::heartbeats::delays::a_coalescing_agreement_from_before_a_move_is_ignored),
    (
        Bug::FirstCoreNotTold,
        crate::heartbeats::delays::a_follower_that_coalesces_with_another_core_notifies_the_previous_core,
    ),
    (
        Bug::AgreedWithOtherCores,
        crate::heartbeats::delays::a_node_that_restarts_with_fewer_cores_does_not_confirm_an_earlier_read,
    ),
    (Bug::HeardBeforeItCame, crate::heartbeats::delays::a_promise_is_timed_from_the_arrival_of_the_heartbeat),
    (Bug::ToAndFro, crate::heartbeats::delays::redirects_for_a_removed_replica_do_not_loop),
    (Bug::AnswerBeforeCover, crate::heartbeats::reconnection::only_heartbeats_sent_after_a_coalescing_agreement_count),
    (Bug::DigestAcknowledges, crate::heartbeats::reconnection::only_heartbeats_sent_after_a_coalescing_agreement_count),
    (Bug::NoticeBeforeCommit, crate::heartbeats::notices::an_entry_without_a_majority_is_not_announced),
    (Bug::StoreNotCompared, crate::lifecycle::data_loss::a_node_with_an_emptied_disk_cannot_vote),
    (Bug::SnapshotForgotten, crate::lifecycle::data_loss::a_lost_snapshot_is_sent_again),
    (Bug::AnsweredBeforeOut, crate::moves::crashes::the_loss_of_a_moved_group_is_detected_through_the_old_log),
    (Bug::InstalledOvertaken, crate::moves::crashes::a_snapshot_that_completes_during_a_move_is_in_the_new_log),
    (Bug::ReplacedCopied, crate::moves::crashes::entries_that_are_replaced_during_a_move_are_not_in_the_new_log),
];

#[test]
fn planted_bugs_of_cores_are_found() {
    let mut missed = Vec::new();
    for &(bug, test) in TESTS {
        plant(Some(bug));
        let is_found = std::panic::catch_unwind(test).is_err();
        plant(None);
        println!("{bug:?} {}", if is_found { "is found" } else { "is not found" });
        missed.extend((!is_found).then_some(bug));
    }
    assert_eq!(missed, []);
}
