//! Checks the memory of an idle replica, which limits how many groups a node can host, and the number of allocations per
//! proposal. The raft-rs benchmark uses the same measurements.

use bytes::Bytes;
use raftyard_raft::{Body, Instant, LogIndex, Raft, Role};
use raftyard_testkit::allocations;
use raftyard_testkit::three_replicas::{Replicas, Shared};

#[global_allocator]
static ALLOCATOR: allocations::CountingAllocator = allocations::CountingAllocator;

/// Maximum size in bytes of an idle leader or follower in a group of three.
const IDLE_REPLICA_BYTES_MAX: usize = 400;
/// Maximum number of allocations per proposal, in all three replicas together. The command's buffer belongs to the caller, but
/// the allocation that shares it between the log, the disk and the state machine counts.
const ALLOCATIONS_MAX: f64 = 1.5;
const BATCH: usize = 64;
const BATCHES: usize = 256;

#[test]
fn an_idle_replica_is_small() {
    // Held until the end, so that no replica frees it.
    let shared = Shared::default();
    let mut replicas = Replicas::elected(1, &shared);
    for _ in 0..3 {
        replicas.beat();
    }
    replicas.leader().send_heartbeats(Instant(4));
    assert_eq!((replicas.leader().role(), replicas.applied()), (Role::Leader, [1; 3]));
    assert_eq!(replicas.0[1].raft.poll_message().map(|o| o.message.body), None::<Body<'_>>);
    let [leader, follower] = replicas.sizes();
    println!("{} bytes inline; a leader takes {leader}, a follower {follower}", size_of::<Raft>());
    assert!(leader <= IDLE_REPLICA_BYTES_MAX, "an idle leader takes {leader} bytes");
    assert!(follower <= IDLE_REPLICA_BYTES_MAX, "an idle follower takes {follower} bytes");
}

/// The log is only on disk, as it is after a restart or an eviction.
#[test]
fn an_idle_replica_whose_log_is_on_disk_is_small() {
    let shared = Shared::default();
    let mut replicas = Replicas::elected(1, &shared);
    replicas.propose((0..3).map(|_| Bytes::from_static(b"x")));
    for _ in 0..3 {
        replicas.beat();
    }
    for replica in &mut replicas.0 {
        assert!(replica.raft.evict(LogIndex(4)) > 0 && replica.raft.log_bytes() == 0);
        assert_eq!((replica.raft.poll_fetch(), replica.raft.first_in_memory()), (None, LogIndex(5)));
    }
    assert_eq!(replicas.applied(), [4; 3]);
    let [leader, follower] = replicas.sizes();
    println!("with its log on disk a leader takes {leader}, a follower {follower}");
    assert!(leader.max(follower) <= IDLE_REPLICA_BYTES_MAX);
}

#[test]
fn proposal_stays_within_its_allocation_budget() {
    let mut replicas = Replicas::elected(1, &Shared::default());
    for replica in &mut replicas.0 {
        replica.disk.reserve(2 * BATCH * BATCHES);
    }
    let commands: Vec<Bytes> = (0..BATCH * BATCHES).map(|_| Bytes::from(vec![7; 128])).collect();
    let mut commands = commands.into_iter();
    let allocations = allocations::count(|| {
        for _ in 0..BATCHES {
            replicas.propose(commands.by_ref().take(BATCH));
        }
    });
    replicas.beat();
    let all = BATCH * BATCHES + 1;
    assert_eq!(replicas.applied(), [all as u64; 3], "the commands and the leader's empty entry");
    assert_eq!(replicas.0.each_ref().map(|replica| replica.disk.len()), [all; 3]);
    let each = allocations as f64 / (BATCH * BATCHES) as f64;
    println!("{each:.3} allocations a proposal, in batches of {BATCH}, in all three replicas");
    assert!(each <= ALLOCATIONS_MAX, "{each:.3} allocations a proposal");
}
