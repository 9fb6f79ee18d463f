//! Opens a node that keeps its id in its directories, and that gets its first id from the cluster.
//!
//! An empty node waits as a `Cluster` under a [`Ticket`], with a temporary log and a store in memory. It therefore has
//! the usual transport and admin handler. It writes to its real log and store only under its real id.

use crate::cluster::{Cluster, IdSource};
use crate::config::ClusterConfig;
use crate::environment::nonce;
use crate::error::OpenError;
use crate::local::stored_owner;
use crate::range::KeyRange;
use crate::store::PartitionStore;
use crate::testing::MemoryStore;
use raftyard_node::offline::StoppedNode;
use raftyard_node::service::Ticket;
use raftyard_node::{NodeBuilder, NodeId};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fmt, fs, io};

/// The temporary log, inside the log directory.
const WAITING_DIR: &str = "waiting";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A node that may still have to get its id. Use this instead of [`Cluster::open`] if all nodes have the same
/// settings, as the pods of a StatefulSet do.
///
/// A node that has run before finds its id in its directories. An empty node waits until an operator runs
/// `add HOST:PORT` on a member, or lists the node in `create`. It never joins automatically.
///
/// # Examples
///
/// ```no_run
/// use raftyard_cluster::{ClusterConfig, PendingCluster, testing::MemoryStore};
/// use raftyard_node::{Node, NodeId};
///
/// let builder = Node::builder(NodeId(0), "/data/log").listen("0.0.0.0:7000".parse()?);
/// let config = ClusterConfig::join_hosts(["db-1.db:7000".parse()?, "db-2.db:7000".parse()?]);
/// let pending = PendingCluster::open(builder, config, MemoryStore::default())?;
///
/// // Start to serve the admin handler with `pending.handle()` here.
/// let cluster = pending.wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct PendingCluster {
    running: Cluster,
    /// Opens the node under the id that it has received. This is `None` if `running` already has its id.
    reopen: Option<Reopen>,
}

type Reopen = Box<dyn FnOnce(NodeId) -> Result<Cluster, OpenError> + Send>;

impl PendingCluster {
    /// Starts a node, and does not wait for an id. Pass a builder with the id 0. With any other id, this has the effect
    /// of [`Cluster::open`].
    ///
    /// An empty node needs settings from [`ClusterConfig::join`], and real sockets. With TLS, all nodes need a
    /// certificate that is valid for any node of the cluster.
    ///
    /// # Errors
    /// Returns the errors of [`Cluster::open`].
    pub fn open(
        builder: NodeBuilder,
        config: ClusterConfig,
        store: impl PartitionStore,
    ) -> Result<PendingCluster, OpenError> {
        if builder.config().node != NodeId(0) {
            return Ok(PendingCluster { running: Cluster::open(builder, config, store)?, reopen: None });
        }

        let ticket = Ticket::new(nonce());
        builder.clone().with_node(ticket.node()).validate().map_err(|error| OpenError::Config(error.to_string()))?;
        config.validate().map_err(OpenError::Config)?;

        if let Some(id) = stored_id(&builder.config().data_dir, &store)? {
            return Ok(PendingCluster { running: open_as(id, builder, config, store)?, reopen: None });
        }

        if !config.is_join_only() {
            let problem = "a node without an id cannot use initial_nodes; list addresses in join, or give it an id";
            return Err(OpenError::Config(problem.to_owned()));
        }
        if !config.adopt_data && store.has_data(&KeyRange::default())? {
            return Err(OpenError::UnexpectedData);
        }

        let running = open_waiting(ticket, &builder, &config)?;
        let reopen = move |id| {
            remove_waiting_dir(&builder)?;
            open_as(id, builder, config, store)
        };
        Ok(PendingCluster { running, reopen: Some(Box::new(reopen)) })
    }

    /// Returns a handle for the admin handler. That handler serves the probes and `create` while the node waits, and
    /// everything once [`wait`](PendingCluster::wait) has returned. Use the handle for nothing else. It does not keep
    /// the node running, but the store is dropped only after the handle.
    #[must_use]
    pub fn handle(&self) -> Cluster {
        self.running.detached()
    }

    /// Whether the cluster has yet to choose this node's id. If this is false, [`wait`](PendingCluster::wait) takes no
    /// longer than a start of the node.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.reopen.is_some() && self.running.router.membership().offered_id().is_none()
    }

    /// Blocks until the node runs under its id. It is safe to exit the process meanwhile.
    ///
    /// # Errors
    /// Returns the errors of [`Cluster::open`].
    pub fn wait(self) -> Result<Cluster, OpenError> {
        let PendingCluster { running, reopen } = self;
        let (Some(reopen), IdSource::Awaited { successor, .. }) = (reopen, running.id_source.clone()) else {
            return Ok(running);
        };

        let id = loop {
            match running.router.membership().offered_id() {
                Some(id) => break id,
                None => std::thread::sleep(POLL_INTERVAL),
            }
        };
        tracing::info!("this node has received the id {id}");

        running.shutdown().map_err(io::Error::other)?;
        let cluster = reopen(id)?;

        successor.get_or_init(|| cluster.detached());
        Ok(cluster)
    }
}

/// After a recovery, the log directory is empty, and only the store has the id.
fn stored_id(log_dir: &Path, store: &dyn PartitionStore) -> Result<Option<NodeId>, OpenError> {
    if log_dir.is_dir()
        && let Some(stopped) = StoppedNode::open(log_dir)?
    {
        return Ok(Some(stopped.node()));
    }
    Ok(stored_owner(&store.records()?)?)
}

fn open_as(
    id: NodeId,
    builder: NodeBuilder,
    config: ClusterConfig,
    store: impl PartitionStore,
) -> Result<Cluster, OpenError> {
    let mut cluster = Cluster::open(builder.with_node(id), config, store)?;
    cluster.id_source = IdSource::Stored;
    Ok(cluster)
}

/// The node keeps its other settings, so that most mistakes in them show before it is added.
fn open_waiting(ticket: Ticket, builder: &NodeBuilder, config: &ClusterConfig) -> Result<Cluster, OpenError> {
    remove_waiting_dir(builder)?;
    let builder = builder.clone().with_node(ticket.node()).in_subdirectory(WAITING_DIR);

    let may_create = config.may_create();
    let mut config = config.clone();
    config.adopt_data = false;
    config.partitions.may_bootstrap = false;

    let mut cluster = Cluster::open(builder, config, MemoryStore::default())?;
    cluster.id_source = IdSource::Awaited { successor: Arc::new(OnceLock::new()), may_create };
    Ok(cluster)
}

fn remove_waiting_dir(builder: &NodeBuilder) -> io::Result<()> {
    let path = builder.config().data_dir.join(WAITING_DIR);

    match fs::remove_dir_all(&path) {
        // The node's startup reports what is wrong with a path that is not a directory.
        Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Err(io::Error::new(error.kind(), format!("cannot delete {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

impl fmt::Debug for PendingCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingCluster").field("has_id", &self.reopen.is_none()).finish_non_exhaustive()
    }
}
