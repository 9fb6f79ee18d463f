use super::*;
use crate::catalog::{MANIFEST_FORMAT, Versions};
use crate::codec::{Tagged, encode};
use crate::config::ClusterConfig;
use crate::environment::BoxFuture;
use crate::identity::ClusterId;
use crate::partition::QueryFailure;
use crate::range::{Direction, KeyRange};
use crate::testing::MemoryStore;
use futures_lite::FutureExt;
use raftyard_node::store::Store;
use raftyard_node::testing::TestCluster;
use raftyard_node::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

/// A clock on which only the first sleep ends.
#[derive(Default)]
pub(super) struct OneSleep(AtomicU32);

impl Environment for OneSleep {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn timestamp(&self) -> u64 {
        0
    }

    fn nonce(&self) -> u64 {
        0
    }

    fn sleep(&self, _: Duration) -> BoxFuture<()> {
        if self.0.fetch_add(1, Ordering::Relaxed) == 0 { Box::pin(async {}) } else { Box::pin(std::future::pending()) }
    }

    fn unblock(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        Box::pin(async { work() })
    }
}

#[test]
fn a_request_continues_at_once_if_an_election_ends_during_a_retry() {
    let (network, group, own, leader) = (TestCluster::new(1), GroupId(3), NodeId(1), NodeId(2));
    let (local, _) = Local::load(own, false, Box::new(MemoryStore::default())).unwrap();
    let node = network.builder(own).open_store(Arc::clone(&local)).unwrap();
    let router = Router::new(
        node,
        Arc::clone(&local),
        Arc::new(OneSleep::default()),
        PartitionConfig::default(),
        Duration::from_secs(5),
    );
    local.on_leader_change(group, None);
    // The node has no replica of the group, so every attempt fails.
    let sent = AtomicU32::new(0);
    let (destinations, tried) = flume::unbounded();
    let payload = |node| {
        if sent.fetch_add(1, Ordering::Relaxed) == 1 {
            local.on_leader_change(group, Some(leader));
        }
        destinations.send(node).unwrap();
        Payload::Propose(Bytes::new())
    };
    let mut attempts = router.attempts(Duration::from_secs(1), true);
    let send = async {
        let result = attempts.send(&|routes| Some(routes.locked().destination(group, [own].into())), &payload).await;
        panic!("the request has ended with {result:?}");
    };
    let three_attempts = async {
        for expected in [own, own, leader] {
            assert_eq!(tried.recv_async().await, Ok(expected));
        }
    };
    let timeout = async {
        futures_timer::Delay::new(Duration::from_secs(20)).await;
        panic!("the request is still sleeping");
    };
    futures_lite::future::block_on(three_attempts.or(send).or(timeout));
}

/// An attempt of a dropped request may still be in flight, and a later command of its client would replace its session.
#[test]
fn the_client_of_a_dropped_request_is_never_used_again() {
    let network = TestCluster::new(1);
    let (local, _) = Local::load(NodeId(1), false, Box::new(MemoryStore::default())).unwrap();
    let node = network.builder(NodeId(1)).open_store(Arc::clone(&local)).unwrap();
    let router =
        Router::new(node, local, Arc::new(OneSleep::default()), PartitionConfig::default(), Duration::from_secs(5));
    router.local.command_rules().note_unchecked(&KeyRange::default());

    for _ in 0..3 {
        let change = once::Change::Write("1".into());
        let write = router.send_exactly_once("a".into(), change, router.limit_after(Duration::from_secs(30)));
        assert!(futures_lite::future::block_on(futures_lite::future::poll_once(write)).is_none());
    }
    assert_eq!(router.clients.take().id.1, 4);
}

#[test]
fn requests_over_a_range_need_a_cluster() {
    let network = TestCluster::new(1);
    let (local, _) = Local::load(NodeId(1), false, Box::new(MemoryStore::default())).unwrap();
    let node = network.builder(NodeId(1)).open_store(Arc::clone(&local)).unwrap();
    let clock = Arc::new(OneSleep::default());
    let router = Arc::new(Router::new(node, local, clock, PartitionConfig::default(), Duration::from_secs(5)));

    let scan = Arc::clone(&router).scan_page(KeyRange::default(), Direction::Forward, 1, None);
    let deletion = Arc::clone(&router).delete_range(KeyRange::default(), None);
    let scanned = scan.wait_timeout(Duration::from_secs(60)).unwrap();
    let deleted = deletion.wait_timeout(Duration::from_secs(60)).unwrap();

    for error in [scanned.unwrap_err(), deleted.unwrap_err()] {
        assert!(matches!(error, RequestError::Failed(_)) && error.root_cause() == Cause::InvalidRequest, "{error}");
    }
}

#[test]
fn a_cluster_of_an_older_format_is_not_served() {
    let network = TestCluster::new(1);
    let (local, _) = Local::load(NodeId(1), true, Box::new(MemoryStore::default())).unwrap();
    let node = network.builder(NodeId(1)).open_store(Arc::clone(&local)).unwrap();
    let clock = Arc::new(OneSleep::default());
    let router = Router::new(node, local, clock, PartitionConfig::default(), Duration::from_secs(5));

    for (format, is_served) in [(MANIFEST_FORMAT, false), (MANIFEST_FORMAT + 1, true)] {
        let versions = Versions { format, application: 0 };
        let manifest = Manifest::new(ClusterId::new(7).unwrap(), versions, ClusterConfig::new([]).shared());
        router.local.set_manifest(Arc::new(manifest));

        assert_eq!(router.may_serve(), is_served);
    }
}

#[test]
fn the_kind_of_a_failed_query_does_not_depend_on_its_text() {
    let sent = Reply::QueryFailed(QueryFailure::NoSpace, "any text".to_owned());
    assert_eq!(decode_partition_reply(&sent.encode()).unwrap().query_failure(), Some(QueryFailure::NoSpace));

    let rejection = Reply::Rejected(Rejection::Invalid("any text".to_owned()));
    let later = encode(&(rejection, Tagged(BTreeMap::from([("kind", "OfLaterRelease")]))));
    assert_eq!(decode_partition_reply(&later).unwrap().query_failure(), Some(QueryFailure::Unexplained));
}
