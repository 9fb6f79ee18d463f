//! Lends the cluster to the requests of all threads, and takes it back for the shutdown.

use raftyard_cluster::Cluster;
use std::error::Error;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a shutdown waits for the requests in flight.
const REQUESTS_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A cluster that any thread can use or shut down.
#[derive(Clone, Debug)]
pub struct SharedCluster(Arc<RwLock<Option<Arc<Cluster>>>>);

impl SharedCluster {
    /// Takes a running cluster.
    pub fn new(cluster: Cluster) -> SharedCluster {
        SharedCluster(Arc::new(RwLock::new(Some(Arc::new(cluster)))))
    }

    /// Returns the cluster for one request, unless the node is shutting down.
    pub fn get(&self) -> Result<Arc<Cluster>, &'static str> {
        let cluster = self.0.read().unwrap_or_else(PoisonError::into_inner).clone();
        cluster.ok_or("this node is shutting down; connect to another node")
    }

    /// Finishes the requests in flight, hands this node's leaders to other nodes, and stops the node.
    pub fn shut_down(&self) -> Result<(), Box<dyn Error>> {
        let Some(cluster) = self.0.write().unwrap_or_else(PoisonError::into_inner).take() else { return Ok(()) };

        let started = Instant::now();
        while Arc::strong_count(&cluster) > 1 && started.elapsed() < REQUESTS_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }

        match Arc::try_unwrap(cluster) {
            Ok(cluster) => Ok(cluster.shutdown_gracefully(HANDOVER_TIMEOUT)?),
            Err(cluster) => {
                cluster.node().hand_over(HANDOVER_TIMEOUT).wait();
                Err("a request is still running, so the node exits without closing its store".into())
            }
        }
    }
}
