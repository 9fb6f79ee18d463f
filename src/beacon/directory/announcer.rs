//! Tells a node's place through a beacon, and reads there what the others told.
//!
//! There is one configuration, and whoever changes a line of it publishes all of it. So a node publishes only in the place of what
//! it read, and reads again if another was faster. Whoever publishes a configuration without the lines takes them out: each node
//! watches its own, and puts it back, later the higher its id.

use super::place::{Place, read, write};
use super::{LOOK_INTERVAL, TlsFiles};
use crate::NodeId;
use crate::beacon::client::{Client, ClientError};
use crate::beacon::configuration::Stamp;
use crate::beacon::handle::Beacon;
use crate::beacon::mailbox::ReplaceError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How long a change takes to reach everybody, about: a heartbeat.
const SPREAD: Duration = Duration::from_millis(200);

/// A place that could not be told so often in a row is worth a warning, and another after as many more times ten.
const FAILURES_QUIET: u32 = 20;

/// Tries in a row when others publish all the time.
const TRIES_MAX: usize = 5;

/// Why a place could not be told.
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
    /// It ends when its owner wants.
    beacon: Weak<Beacon>,
    tls: Option<TlsFiles>,
    node: NodeId,
    place: Place,
    /// Who is believed.
    nodes: BTreeSet<NodeId>,
    seen: Option<Stamp>,
    /// When to say again where this node is; `None`: the others know.
    due: Option<Instant>,
    /// How often it failed in a row.
    failures: u32,
}

impl Announcer {
    pub(super) fn new(
        beacon: &Arc<Beacon>,
        tls: Option<TlsFiles>,
        node: NodeId,
        place: Place,
        nodes: BTreeSet<NodeId>,
    ) -> Announcer {
        Announcer { beacon: Arc::downgrade(beacon), tls, node, place, nodes, seen: None, due: None, failures: 0 }
    }

    /// The places, if they may have changed.
    pub(super) fn look(&mut self) -> Option<BTreeMap<NodeId, Place>> {
        let status = self.beacon.upgrade()?.status();
        let mut places = None;
        if self.seen != Some(status.configuration.stamp) {
            self.seen = Some(status.configuration.stamp);
            let mut told = read(&String::from_utf8_lossy(&status.configuration.bytes));
            told.retain(|node, _| self.nodes.contains(node));
            let is_known = told.get(&self.node) == Some(&self.place);
            self.due = (!is_known).then(|| Instant::now() + self.turn());
            // Of itself a node knows best.
            told.remove(&self.node);
            places = Some(told);
        }
        if self.due.is_some_and(|due| due <= Instant::now())
            && let Some(leader) = status.leader_url
        {
            match self.announce(&leader) {
                Ok(()) => self.failures = 0,
                Err(error) => self.complain(&error),
            }
            // Unless it is seen to be known by then.
            self.due = Some(Instant::now() + SPREAD + LOOK_INTERVAL + self.turn());
        }
        places
    }

    /// Nodes take turns, so that few get into each other's way.
    fn turn(&self) -> Duration {
        SPREAD * self.nodes.range(..self.node).count() as u32 / 4
    }

    fn complain(&mut self, error: &AnnounceError) {
        self.failures += 1;
        if self.failures % (10 * FAILURES_QUIET) == FAILURES_QUIET {
            tracing::warn!("cannot announce this node's address to the other nodes: {error}");
        } else {
            tracing::debug!("this node's address is not announced yet: {error}");
        }
    }

    /// Puts this node's place into what the leader has now: that is newer than what has arrived here.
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
        let told = write(text, self.node, &self.place);
        match client.replace(configuration.stamp, told.clone()) {
            // Nobody would find this node until the last member is updated. What is published in this very moment can be lost.
            Err(ReplaceError::Unsupported) => drop(client.publish(told)?),
            replaced => drop(replaced?),
        }
        Ok(())
    }
}
