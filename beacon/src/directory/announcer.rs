//! Announces this node's address through a beacon, and reads the addresses of the other nodes.
//!
//! There is only one configuration, so changing a line means publishing all of it. A node therefore publishes with
//! compare-and-swap, and reads again after a conflict. Publishing a configuration without the nodes' lines removes those lines.
//! Each node watches its own line and restores it, after a delay that grows with the rank of its id.

use super::node_address::{NodeAddress, read, write};
use super::{LOOK_INTERVAL, TlsFiles};
use crate::client::{Client, ClientError};
use crate::configuration::Stamp;
use crate::handle::Beacon;
use crate::mailbox::ReplaceError;
use raftyard_node::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "raftyard::beacon::directory::announcer";

/// The approximate time for a change to reach all members, which is about one heartbeat.
const SPREAD: Duration = Duration::from_millis(200);

/// Log a warning after this many consecutive failures, and again after each further ten times as many.
const FAILURES_QUIET: u32 = 20;

/// Maximum number of consecutive attempts when other publications cause conflicts.
const TRIES_MAX: usize = 5;

/// The reason why an announcement failed.
#[derive(Debug, thiserror::Error)]
enum AnnounceError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Replace(#[from] ReplaceError<ClientError>),
    #[error(
        "cannot add this node's address, because the beacon's configuration is not text ({0}); publish a UTF-8 \
         configuration"
    )]
    NotText(#[from] std::str::Utf8Error),
}

#[derive(Debug)]
pub(super) struct Announcer {
    /// A weak reference, so that the announcer does not keep the beacon running.
    beacon: Weak<Beacon>,
    tls: Option<TlsFiles>,
    node: NodeId,
    place: NodeAddress,
    /// The nodes whose announcements are accepted.
    nodes: BTreeSet<NodeId>,
    seen: Option<Stamp>,
    /// When to announce next. `None` if the configuration already contains this node's address.
    due: Option<Instant>,
    /// Number of consecutive failures.
    failures: u32,
}

impl Announcer {
    pub(super) fn new(
        beacon: &Arc<Beacon>,
        tls: Option<TlsFiles>,
        node: NodeId,
        place: NodeAddress,
        nodes: BTreeSet<NodeId>,
    ) -> Announcer {
        Announcer { beacon: Arc::downgrade(beacon), tls, node, place, nodes, seen: None, due: None, failures: 0 }
    }

    /// Announces this node if that is due. Returns the other nodes' addresses if the configuration has changed.
    pub(super) fn poll(&mut self) -> Option<BTreeMap<NodeId, NodeAddress>> {
        let status = self.beacon.upgrade()?.status();
        let mut node_addresses = None;
        if self.seen != Some(status.configuration.stamp) {
            self.seen = Some(status.configuration.stamp);
            let mut announced = read(&String::from_utf8_lossy(&status.configuration.bytes));
            announced.retain(|node, _| self.nodes.contains(node));
            let is_known = announced.get(&self.node) == Some(&self.place);
            // Keep an earlier deadline, because frequent publications would otherwise postpone the announcement forever.
            self.due = (!is_known).then(|| self.due.unwrap_or_else(|| Instant::now() + self.stagger()));
            // Never override this node's own address with the announced copy.
            announced.remove(&self.node);
            node_addresses = Some(announced);
        }
        if self.due.is_some_and(|due| due <= Instant::now())
            && let Some(leader) = status.leader_url
        {
            match self.announce(&leader) {
                Ok(()) => self.failures = 0,
                Err(error) => self.log_failure(&error),
            }
            // Schedule a retry. It is cancelled if the announcement appears in the configuration first.
            self.due = Some(Instant::now() + SPREAD + LOOK_INTERVAL + self.stagger());
        }
        node_addresses
    }

    /// Returns this node's delay. Staggering the nodes reduces conflicts between their announcements.
    fn stagger(&self) -> Duration {
        SPREAD * self.nodes.range(..self.node).count() as u32 / 4
    }

    fn log_failure(&mut self, error: &AnnounceError) {
        self.failures += 1;
        if self.failures % (10 * FAILURES_QUIET) == FAILURES_QUIET {
            tracing::warn!(target: LOG_TARGET, "cannot announce this node's address to the other nodes: {error}");
        } else {
            tracing::debug!(target: LOG_TARGET, "this node's address is not announced yet: {error}");
        }
    }

    /// Adds this node's address to the leader's configuration, which may be newer than the local copy.
    fn announce(&self, leader: &str) -> Result<(), AnnounceError> {
        let mut client = Client::new(leader, self.tls.as_ref())?;
        for _ in 1..TRIES_MAX {
            match self.announce_once(&mut client) {
                Err(AnnounceError::Replace(ReplaceError::Outdated { .. })) => {}
                announced => return announced,
            }
        }
        self.announce_once(&mut client)
    }

    fn announce_once(&self, client: &mut Client) -> Result<(), AnnounceError> {
        let Some(configuration) = client.watch(Stamp::default())? else { return Ok(()) };
        let text = std::str::from_utf8(&configuration.bytes)?;
        if read(text).get(&self.node) == Some(&self.place) {
            return Ok(());
        }
        let announced = write(text, self.node, &self.place);
        match client.replace(configuration.stamp, announced.clone()) {
            // The leader is too old for compare-and-swap. Publish unconditionally, because otherwise this node could not be
            // found until the upgrade is complete. This can overwrite a concurrent publication.
            Err(ReplaceError::Unsupported) => drop(client.publish(announced)?),
            replaced => drop(replaced?),
        }
        Ok(())
    }
}
