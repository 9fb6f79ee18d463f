//! Makes all replicas of a partition take a view of their data at one log index, and reads those views from any node.

use super::calls::{ask, inspect};
use super::observations::explain_stop;
use crate::codec::encode;
use crate::controller::client::CatalogClient;
use crate::controller::lease::Lease;
use crate::controller::messages::{Condition, IntegrityCall};
use crate::error::RequestError;
use crate::local::Digest;
use crate::partition::{Command, Content, Query, Record, Reply, capture_id};
use crate::quarantine::DataVersion;
use crate::range::KeyRange;
use crate::router::{GroupClient, Payload, unexpected};
use futures_lite::FutureExt;
use raftyard_node::entries::LogIndex;
use raftyard_node::{Member, NodeId};
use std::sync::Arc;
use std::time::Duration;

/// The log index at which a partition's replicas have taken their views. The views expire unless they get a lease.
#[derive(Clone)]
pub(crate) struct Cut {
    pub(crate) record: Arc<Record>,
    pub(crate) index: LogIndex,
    duration: Duration,
}

/// The views of a partition's replicas. Dropping this value closes them.
pub(crate) struct Capture<'a> {
    groups: &'a GroupClient,
    pub(crate) record: Arc<Record>,
    index: LogIndex,
    pub(crate) lease: Lease<'a>,
    /// The time that the leader has needed. The other replicas may need as long.
    duration: Duration,
    /// The time that a replica gets for a few steps of hashing. The number of steps has no limit.
    pub(super) step_timeout: Duration,
    /// Whether the views have waited since the start of a backup. They may have outlived their replicas, or the
    /// reverse.
    pub(crate) is_of_moment: bool,
}

impl Cut {
    /// Captures the keys that the first partition of `range` has in that range. The cluster must have format 3. A store
    /// may need long for the view of a large partition, so its timeout is extended while the catalog shows
    /// that a majority works.
    pub(crate) async fn take(
        catalog: Option<&CatalogClient>,
        groups: &GroupClient,
        range: &KeyRange,
        content: Content,
        timeout: Duration,
    ) -> Result<Cut, RequestError> {
        let context = groups.context();
        let started = context.now();
        let command = encode(&Command::Capture { range: range.clone(), content, nonce: context.environment().nonce() });

        let request = || async {
            let mut attempts = groups.attempts(timeout, true);
            attempts.is_urgent = true;

            let result = attempts.send_to_key(&range.start, &|| Payload::Propose(command.clone())).await;
            explain_stop(groups, &range.start, result).await
        };
        let reply = match catalog {
            Some(catalog) => catalog.repeat_while_slow(&range.start, request).await?,
            None => request().await?,
        };
        let Reply::Captured(record, index) = reply else { return Err(unexpected(&reply)) };

        Ok(Cut { record, index, duration: context.now().saturating_sub(started) })
    }

    pub(crate) fn id(&self) -> u64 {
        capture_id(self.record.group(), self.index)
    }
}

impl<'a> Capture<'a> {
    /// Takes a [cut](Cut::take), and leases its views.
    pub(crate) async fn take(
        catalog: Option<&CatalogClient>,
        groups: &'a GroupClient,
        range: &KeyRange,
        content: Content,
        timeout: Duration,
    ) -> Result<Capture<'a>, RequestError> {
        Ok(Capture::new(groups, Cut::take(catalog, groups, range, content, timeout).await?))
    }

    pub(crate) fn of_moment(groups: &'a GroupClient, cut: Cut) -> Capture<'a> {
        Capture { is_of_moment: true, ..Capture::new(groups, cut) }
    }

    fn new(groups: &'a GroupClient, cut: Cut) -> Capture<'a> {
        let lease = Lease::of_views(groups.network(), cut.record.members.nodes(), cut.id());
        let step_timeout = groups.context().request_timeout();

        let Cut { record, index, duration } = cut;
        Capture { groups, record, index, lease, duration, step_timeout, is_of_moment: false }
    }

    pub(crate) fn id(&self) -> u64 {
        capture_id(self.record.group(), self.index)
    }

    pub(super) fn version(&self) -> DataVersion {
        DataVersion { generation: self.record.descriptor.generation, index: self.index }
    }

    /// Whether a replica in this condition has applied the command.
    pub(crate) fn is_reached_by(&self, condition: &Condition) -> bool {
        condition.applied >= self.index
    }

    /// Waits until a member has applied the command, has stopped, or has used up `patience`. Returns its last condition.
    pub(crate) async fn wait_for(&self, member: Member, patience: Duration) -> Option<Condition> {
        let group = self.record.group();
        let patience = patience + self.duration;
        let mut backoff = self.groups.context().backoff(patience);

        loop {
            let condition = inspect(self.groups.network(), group, member, patience).await?;
            if self.is_reached_by(&condition) || !condition.is_running || !backoff.pause().await {
                return Some(condition);
            }
            catch_up(self.groups, &self.record, member.node, backoff.remaining()).await;
        }
    }

    /// Lets a node hash its view.
    pub(crate) async fn digest(&self, node: NodeId, is_probe: bool) -> Digest {
        loop {
            let call = IntegrityCall::Hash { capture: self.id(), is_probe };
            match ask(self.groups.network(), node, call, self.step_timeout).await {
                Some(Some(digest)) => return digest,
                Some(None) => {}
                None => return Digest::Missing,
            }
        }
    }
}

/// Waits at most `timeout` for a replica to apply all committed entries. Without the read, a follower would learn of the
/// last commit only with its leader's next message.
pub(in crate::controller) async fn catch_up(groups: &GroupClient, partition: &Record, node: NodeId, timeout: Duration) {
    let query = encode(&Query::Describe);
    let read = async { drop(groups.query_replica(partition.group(), node, query).await) };

    read.or(groups.context().sleep(timeout)).await;
}
