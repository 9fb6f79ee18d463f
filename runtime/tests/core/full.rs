//! A core with a full disk. Requests that need no write still succeed, and no caller waits indefinitely for free space.

use super::rig::{Rig, config};
use bytes::Bytes;
use raftyard_raft::GroupId;
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::Input;
use raftyard_runtime::group::RoleName;
use raftyard_runtime::mail::{Mail, NotProposed, ProposeError, ReadMode};
use std::time::Duration;

/// Two groups on a disk that has no space for another file.
fn limited(new: fn(CoreConfig) -> Rig) -> Rig {
    let mut config = config();
    config.raft.uncommitted_bytes_max = 10 << 20;
    config.log_bytes_max = 10 << 20;
    let mut rig = new(config);
    rig.create_group(1, 1).expect("a new group");
    rig.create_group(2, 1).expect("a new group");
    rig.disk.set_capacity(rig.disk.used());
    rig
}

/// Like `limited`, but one group has proposed more data than fits on the disk.
fn full() -> Rig {
    let mut rig = limited(Rig::new);
    let mut refused = 0;
    for _ in 0..40 {
        let answers: Vec<_> = (0..50).map(|_| rig.propose(1, &[7; 4000])).collect();
        rig.settle();
        let is_refused = |answer| matches!(answer, Some(Err(ProposeError::NotProposed(NotProposed::DiskFull))));
        refused += answers.iter().filter(|answer| is_refused(rig.answer(answer))).count();
    }
    assert!(refused > 0, "the proposals exceed the free space");
    rig
}

#[test]
fn reads_succeed_on_a_full_disk() {
    let mut rig = full();
    for round in 0..20 {
        rig.pass(Duration::from_millis(100));
        for group in [1, 2] {
            for mode in [ReadMode::Index, ReadMode::Follower] {
                let (reply, answer) = oneshot::channel();
                rig.input(Input::Mail(Mail::Read { group: GroupId(group), mode, query: Bytes::new(), reply }));
                rig.settle();
                let answered = answer.try_recv().expect("a read completes in the same turn");
                assert!(answered.is_ok(), "round {round}, group {group}, {mode:?}: {answered:?}");
            }
            assert_eq!(rig.status(group).expect("it is here").role, RoleName::Leader);
        }
    }
    rig.disk.set_capacity(u64::MAX);
    rig.pass(Duration::from_millis(300));
    let answer = rig.propose(2, b"there is room again");
    rig.settle();
    assert!(rig.answer(&answer).expect("answered").is_ok());
}

#[test]
fn slow_reads_on_a_full_disk_do_not_wait_for_a_timer() {
    let mut rig = limited(Rig::without_engines);
    // These are accepted before the core knows that the disk is full, so they fill the last segment.
    rig.hold_disk = true;
    for _ in 0..2_000 {
        rig.propose(1, &[7; 4000]);
        rig.turn();
    }
    rig.hold_disk = false;
    rig.settle();
    let answers = [(); 10].map(|()| {
        let ((reply, answer), query) = (oneshot::channel(), Bytes::from_static(b"takes 5 ms"));
        rig.input(Input::Mail(Mail::Read { group: GroupId(2), mode: ReadMode::Index, query, reply }));
        answer
    });
    rig.turn();
    assert!(rig.core().has_work());
    rig.settle();
    assert!(answers.iter().all(|answer| matches!(answer.try_recv(), Ok(Ok(_)))));
}

#[test]
fn a_full_disk_does_not_block_shutdown() {
    let mut rig = full();
    rig.shut_down();
}

#[test]
fn a_core_starts_on_a_full_disk() {
    let mut rig = full();
    for _ in 0..3 {
        rig.restart();
        rig.pass(Duration::from_millis(500));
        for group in [1, 2] {
            assert_eq!(rig.status(group).expect("it is here").role, RoleName::Leader);
        }
        let answer = rig.propose(1, &[7; 4000]);
        rig.settle();
        // The proposal may fit into the space that is available after a restart.
        let answer = rig.answer(&answer).expect("answered");
        let refused = matches!(answer, Err(ProposeError::NotProposed(NotProposed::DiskFull)));
        assert!(refused || answer.is_ok(), "{answer:?}");
    }
}
