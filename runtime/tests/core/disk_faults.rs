//! A core whose disk fails or is full. Requests that need no write still succeed on a full disk, and no caller waits
//! indefinitely for free space.

use crate::harness::{EIO, SingleCore, config, frames, group_config, not_proposed, try_response, unknown};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_raft::GroupId;
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::{Input, Notice};
use raftyard_runtime::group::RoleName;
use raftyard_runtime::request::{CreateGroupError, NotProposed, ProposeError, ReadMode, Request, Unknown};
use raftyard_runtime::wire::Purpose;
use raftyard_storage::sim::FaultTarget;
use std::time::Duration;

#[test]
fn a_failed_write_latches_the_core_and_fails_all_requests() {
    for target in [FaultTarget::Write, FaultTarget::Any] {
        let mut sim = SingleCore::new(config());
        sim.create_group(1, 1).expect("a new group");
        sim.settle();
        sim.disk().inject_fault(target, 0, EIO);
        let response = sim.propose(1, b"lost?");
        sim.settle();
        assert_eq!((try_response(&response), sim.core_status().proposals), (unknown(Unknown::WalFailed), 0));
        assert!(matches!(&sim.notices[..], [Notice::WalFailed { .. }]), "{:?}", sim.notices);
        assert!(sim.notices[0].to_string().contains("segment-"), "the notice names the file: {}", sim.notices[0]);
        assert!(
            sim.notices[0].to_string().contains("check the disk"),
            "the notice includes a remedy: {}",
            sim.notices[0]
        );
        let later = sim.propose(1, b"never");
        sim.settle();
        assert_eq!(try_response(&later), not_proposed(NotProposed::WalFailed));
        assert_eq!(sim.create_group(2, 1), Err(CreateGroupError::WalFailed));
        assert_eq!(sim.status(1).expect("the group exists").role, RoleName::Follower);
        sim.shut_down();
    }
}

/// Two groups on a disk that has no space for another file.
fn without_free_space(new: fn(CoreConfig) -> SingleCore) -> SingleCore {
    let mut config = config();
    config.raft.uncommitted_bytes_max = 10 << 20;
    config.log_bytes_max = 10 << 20;
    let mut sim = new(config);
    sim.create_group(1, 1).expect("a new group");
    sim.create_group(2, 1).expect("a new group");
    let used = sim.disk().used();
    sim.disk().set_capacity(used);
    sim
}

/// Like `without_free_space`, but one group has proposed more data than fits on the disk.
fn with_full_disk() -> SingleCore {
    let mut sim = without_free_space(SingleCore::new);
    let mut rejected = 0;
    for _ in 0..40 {
        let responses: Vec<_> = (0..50).map(|_| sim.propose(1, &[7; 4000])).collect();
        sim.settle();
        let is_rejected = |response| matches!(response, Some(Err(ProposeError::NotProposed(NotProposed::DiskFull))));
        rejected += responses.iter().filter(|response| is_rejected(try_response(response))).count();
    }
    assert!(rejected > 0, "the proposals exceed the free space");
    sim
}

#[test]
fn reads_succeed_on_a_full_disk() {
    let mut sim = with_full_disk();
    for round in 0..20 {
        sim.advance(Duration::from_millis(100));
        for group in [1, 2] {
            for mode in [ReadMode::Index, ReadMode::Follower] {
                let (reply, response) = oneshot::channel();
                sim.input(Input::Mail(Request::Read { group: GroupId(group), mode, query: Bytes::new(), reply }));
                sim.settle();
                let result = response.try_recv().expect("a read completes in the same turn");
                assert!(result.is_ok(), "round {round}, group {group}, {mode:?}: {result:?}");
            }
            assert_eq!(sim.status(group).expect("the group exists").role, RoleName::Leader);
        }
    }
    sim.disk().set_capacity(u64::MAX);
    sim.advance(Duration::from_millis(300));
    let response = sim.propose(2, b"there is room again");
    sim.settle();
    assert!(try_response(&response).expect("the request has completed").is_ok());
}

#[test]
fn slow_reads_on_a_full_disk_do_not_wait_for_a_timer() {
    let mut sim = without_free_space(SingleCore::without_engines);
    // These are accepted before the core knows that the disk is full, so they fill the last segment.
    sim.hold_disk = true;
    for _ in 0..2_000 {
        sim.propose(1, &[7; 4000]);
        sim.turn();
    }
    sim.hold_disk = false;
    sim.settle();
    let responses = [(); 10].map(|()| {
        let ((reply, response), query) = (oneshot::channel(), Bytes::from_static(b"takes 5 ms"));
        sim.input(Input::Mail(Request::Read { group: GroupId(2), mode: ReadMode::Index, query, reply }));
        response
    });
    sim.turn();
    assert!(sim.core().has_work());
    sim.settle();
    assert!(responses.iter().all(|response| matches!(response.try_recv(), Ok(Ok(_)))));
}

#[test]
fn a_full_disk_does_not_block_shutdown() {
    let mut sim = with_full_disk();
    sim.shut_down();
}

/// The engine opens only after the shutdown has stopped waiting for it.
#[test]
fn a_shutdown_on_a_full_disk_closes_the_engine_of_a_group_that_is_being_created() {
    let mut sim = without_free_space(SingleCore::with_engines);
    let link = sim.connect_peer(Purpose::Messages);
    sim.create_group_with(4, &[2, 1]).expect("a new group");
    sim.hold_jobs = true;
    let created = sim.request(|reply| Request::CreateGroup { config: group_config(3, &[1]), reply });
    sim.settle();
    // No engine applies anything, so only a follower's entries can fill the disk.
    sim.hold_disk = true;
    for index in 1..=2_000 {
        sim.receive(link, &frames::append(GroupId(4), index, &[7; 4000]));
    }
    sim.hold_disk = false;
    sim.settle();
    let stopped = sim.request_shutdown();
    sim.settle();
    sim.hold_jobs = false;
    sim.settle();
    stopped.try_recv().expect("the shutdown has completed");
    assert_eq!(sim.machines.open_count(), 0);
    assert_eq!(created.try_recv().expect("the request has completed"), Err(CreateGroupError::Stopped));
}

#[test]
fn a_core_starts_on_a_full_disk() {
    let mut sim = with_full_disk();
    for _ in 0..3 {
        sim.restart();
        sim.advance(Duration::from_millis(500));
        for group in [1, 2] {
            assert_eq!(sim.status(group).expect("the group exists").role, RoleName::Leader);
        }
        let response = sim.propose(1, &[7; 4000]);
        sim.settle();
        // The proposal may fit into the space that is available after a restart.
        let response = try_response(&response).expect("the request has completed");
        let rejected = matches!(response, Err(ProposeError::NotProposed(NotProposed::DiskFull)));
        assert!(rejected || response.is_ok(), "{response:?}");
    }
}
