//! Moves that stall or are aborted because of the target core's disk.

use crate::harness::{SimCluster, group_on_core, with_lagging_follower, write_commands};
use asyncband::oneshot;
use raftyard_raft::NodeId;
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::request::{Request, StatusFilter};
use std::time::Duration;

/// A follower waits for a snapshot while the leader pauses to move to another core, whose log then fails. The move
/// starts `turns` turns before the failure. Returns whether the move was aborted during the pause.
fn abort_a_move(turns: usize) -> bool {
    let (mut cluster, group, [leader, absent, _]) = with_lagging_follower(0);
    let (home, other) = ((leader, CoreId(0)), (leader, CoreId(1)));
    let needs_snapshot = |cluster: &SimCluster| {
        let raft = cluster.raft(leader, group).expect("the replica is running");
        raft.peers().any(|peer| peer.member.node == absent && peer.needs_snapshot)
    };
    while !needs_snapshot(&cluster) {
        write_commands(&mut cluster, group, 1);
    }
    let (reply, moved) = oneshot::channel();
    cluster.input(home, Input::Mail(Request::MoveGroup { group, to: CoreId(1), reply }));
    for _ in 0..turns {
        cluster.turn(home);
        cluster.turn(other);
    }
    // Stall the disk, so that the last write stays in flight.
    cluster.stalled_disk = Some(home);
    let _written = cluster.propose(leader, group);
    cluster.turn(home);
    let is_paused = cluster.raft(leader, group).is_none();
    cluster.fail_disk(other);
    cluster.create_group(group_on_core(1));
    cluster.advance(Duration::from_millis(5));
    cluster.resume_disk();
    cluster.advance(Duration::from_millis(100));
    let is_aborted = matches!(moved.try_recv(), Ok(Err(_))) && cluster.raft(leader, group).is_some();
    if !is_paused || !is_aborted {
        return false;
    }
    cluster.start(absent);
    cluster.advance(Duration::from_secs(3));
    assert_eq!(
        cluster.last_index(absent, group),
        cluster.last_index(leader, group),
        "the follower received no snapshot"
    );
    true
}

#[test]
pub(crate) fn a_follower_gets_its_snapshot_after_the_leaders_move_is_aborted() {
    let aborted_runs = (0..12).filter(|turns| abort_a_move(*turns)).count();
    assert!(aborted_runs > 0, "no move was aborted while its group was paused");
}

/// A group moves to a core whose disk hangs `turns` turns after the move starts. Returns whether the group was paused
/// at that time.
fn move_to_a_disk_that_hangs(turns: usize) -> bool {
    let mut cluster = SimCluster::new(1);
    let (group, home, other) = (group_on_core(0), (NodeId(1), CoreId(0)), (NodeId(1), CoreId(1)));
    cluster.create_group(group);
    cluster.advance(Duration::from_millis(300));
    let (reply, moved) = oneshot::channel();
    cluster.input(home, Input::Mail(Request::MoveGroup { group, to: other.1, reply }));
    for _ in 0..turns {
        cluster.turn(home);
        cluster.turn(other);
    }
    cluster.stalled_disk = Some(other);
    let mut waiting = Vec::new();
    for _ in 0..20 {
        waiting.push(cluster.propose(NodeId(1), group));
        cluster.advance(Duration::from_millis(1));
    }
    let is_paused = cluster.raft(NodeId(1), group).is_none();
    let (reply, unhealthy) = oneshot::channel();
    cluster.input(home, Input::Mail(Request::StatusQuery { only: StatusFilter::Unhealthy, reply }));
    cluster.advance(Duration::from_millis(1));
    assert_eq!(unhealthy.try_recv(), Ok(Ok(Vec::new())), "a moving group is healthy");
    cluster.advance(Duration::from_millis(1_100));
    let pending = waiting.iter().filter(|response| response.try_recv() == Err(oneshot::TryRecvError::Empty)).count();
    assert_eq!(pending, 0, "of {} proposals have no reply, {turns} turns after the move started", waiting.len());
    cluster.resume_disk();
    cluster.advance(Duration::from_millis(50));
    assert_eq!(moved.try_recv(), Ok(Ok(())), "the move completes when the disk resumes");
    assert!(write_commands(&mut cluster, group, 5) > 0, "the group resumes serving");
    is_paused
}

/// A request to a moving group gets a reply within the proposal timeout.
#[test]
pub(crate) fn requests_to_a_moving_group_time_out() {
    let paused_runs = (0..12).filter(|turns| move_to_a_disk_that_hangs(*turns)).count();
    assert!(paused_runs > 0, "the disk never hung while the group was paused");
}
