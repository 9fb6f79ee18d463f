//! Commands that a program starts and never polls again.

use super::patience::Awaited;
use super::{GroupClient, Router};
use crate::PartitionConfig;
use crate::environment::{BoxFuture, Environment, Operation};
use crate::local::Local;
use crate::testing::MemoryStore;
use futures_util::FutureExt;
use raftyard_node::NodeId;
use raftyard_node::service::Deadline;
use raftyard_node::testing::TestCluster;
use raftyard_raft::Instant;
use std::sync::Arc;
use std::time::Duration;

struct StoppedClock;

impl Environment for StoppedClock {
    fn now(&self) -> Duration {
        Duration::from_millis(100)
    }

    fn timestamp(&self) -> u64 {
        0
    }

    fn nonce(&self) -> u64 {
        0
    }

    fn sleep(&self, _: Duration) -> BoxFuture<()> {
        Box::pin(std::future::pending())
    }

    fn unblock(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        Box::pin(async { work() })
    }
}

#[test]
fn started_and_timed_commands_keep_their_deadlines_after_another_command_is_dropped() {
    let network = TestCluster::new(1);
    let (local, _) = Local::load(NodeId(1), false, Box::new(MemoryStore::default())).unwrap();
    let node = network.builder(NodeId(1)).open_store(Arc::clone(&local)).unwrap();
    let router = Router::new(node, local, Arc::new(StoppedClock), PartitionConfig::default(), Duration::from_secs(5));

    drop(Awaited::new(&router, Instant(0)));

    let now = router.instant();
    let explicit = router.limit_after(Duration::from_secs(30));
    assert_eq!(router.attempt_limit(explicit, now, true).deadline, Deadline::at(explicit.deadline).or_drop());

    let limit = router.limit_or_default(None, now);
    let attempt = Operation::new(async move { router.attempt_limit(limit, now, true) }).start().wait();

    assert_eq!(attempt.deadline, Deadline::at(limit.deadline));
}

#[test]
fn a_pause_that_directly_follows_another_pause_holds_commands() {
    let network = TestCluster::new(1);
    let (local, _) = Local::load(NodeId(1), false, Box::new(MemoryStore::default())).unwrap();
    let node = network.builder(NodeId(1)).open_store(Arc::clone(&local)).unwrap();
    let router = Router::new(node, local, Arc::new(StoppedClock), PartitionConfig::default(), Duration::from_secs(5));
    let groups = GroupClient { router: router.into() };

    let [mut first, mut second] = [1, 2].map(|backup| Box::pin(groups.pause_writes(backup)));
    assert!(first.as_mut().now_or_never().is_none());
    groups.resume_writes(1);

    assert!(second.as_mut().now_or_never().is_none());
    assert!(first.now_or_never().is_some());
    assert!(groups.router.pause.is_on());

    groups.resume_writes(2);
    assert!(second.now_or_never().is_some());
    assert!(!groups.router.pause.is_on());
}
