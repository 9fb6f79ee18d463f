//! Sends a query to the other replicas if the first replica cannot serve it.

use super::retries::Attempts;
use super::time_limit::AttemptLimit;
use super::{GroupClient, Payload, Router, decode_partition_reply, response};
use crate::codec::encode;
use crate::error::RequestError;
use crate::partition::{Query, QueryFailure, Reply};
use crate::problem::Problem;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use raftyard_node::errors::Cause;
use raftyard_node::{GroupId, NodeId, ReadMode};
use std::time::Duration;

/// What the other voters have made of a query that one replica could not serve.
enum SecondOpinion {
    Served(Reply),
    /// The key belongs to another partition by now, or the partition has other voters.
    Moved,
    /// No voter has served the query. `store_error` is the reply of a voter whose store has failed.
    Failed {
        store_error: Option<Reply>,
        have_all_replied: bool,
        /// Whether the store of each voter has failed without naming a kind.
        are_all_unexplained: bool,
    },
}

impl Attempts<'_> {
    /// Sends a query until a replica that is not quarantined has replied. If its store has failed for a reason that may
    /// be local, each other voter runs the query once.
    pub(crate) async fn query(&mut self, key: &[u8], mode: ReadMode, query: &Bytes) -> Result<Reply, RequestError> {
        self.needs_leader = mode != ReadMode::Follower;

        loop {
            let first = self.send_request(key, &|| Payload::Read(mode, query.clone())).await?;
            let (group, node) = self.responder.expect("a replica has replied");
            let failure = match first.query_failure() {
                None | Some(QueryFailure::BadQuery | QueryFailure::CannotScan) => return Ok(first),
                Some(failure) => failure,
            };

            let problem = match self.ask_other_voters(group, node, query).await {
                SecondOpinion::Served(reply) => {
                    if failure == QueryFailure::Unexplained && matches!(reply, Reply::Response(_)) {
                        self.router.report_suspicion(group, node, query);
                    }
                    return Ok(reply);
                }
                SecondOpinion::Moved => Problem::new(Cause::PartitionChanging, "the partition is changing"),
                SecondOpinion::Failed { are_all_unexplained, .. } if failure != QueryFailure::Quarantined => {
                    self.is_query_at_fault = are_all_unexplained && failure == QueryFailure::Unexplained;
                    return Ok(first);
                }
                SecondOpinion::Failed { store_error: Some(reply), .. } => return Ok(reply),
                SecondOpinion::Failed { have_all_replied: true, .. } => {
                    return Err(no_sound_replica(group).into_unavailable());
                }
                SecondOpinion::Failed { .. } => no_sound_replica(group),
            };

            match self.pause(problem).await {
                Ok(()) => {}
                Err(_) if failure != QueryFailure::Quarantined => return Ok(first),
                Err(error) => return Err(error),
            }
        }
    }

    async fn ask_other_voters(&self, group: GroupId, failed: NodeId, query: &Bytes) -> SecondOpinion {
        let voters = self.router.local.routes().locate_group(group).map(|to| to.nodes).unwrap_or_default();
        let others = voters.iter().filter(|other| **other != failed && self.router.network.is_confirmed(**other));

        // A faulty leader hands over, which interrupts the reads of what may be the only sound replica.
        let ask = |other: &NodeId| self.wait_for_voter(group, *other, query, Duration::MAX);
        let mut replies: FuturesUnordered<_> = others.map(ask).collect();

        let mut store_error = None;
        let mut have_all_replied = true;
        let mut are_all_unexplained = true;
        let mut has_moved = false;
        while let Some(reply) = replies.next().await {
            have_all_replied &= reply.is_ok();
            are_all_unexplained &=
                reply.as_ref().is_ok_and(|reply| reply.query_failure() == Some(QueryFailure::Unexplained));
            has_moved |= reply.as_ref().is_err_and(|cause| *cause == Cause::PartitionChanging);
            let Ok(reply) = reply else { continue };

            match reply.query_failure() {
                Some(QueryFailure::Quarantined) => {}
                Some(_) => _ = store_error.get_or_insert(reply),
                None if matches!(reply, Reply::Elsewhere(_)) => return SecondOpinion::Moved,
                None => return SecondOpinion::Served(reply),
            }
        }

        if has_moved {
            SecondOpinion::Moved
        } else {
            SecondOpinion::Failed { store_error, have_all_replied, are_all_unexplained }
        }
    }

    /// Asks a voter whose reply is not worth more than a short wait.
    pub(super) async fn ask_voter(&self, group: GroupId, node: NodeId, query: &Bytes) -> Option<Reply> {
        self.wait_for_voter(group, node, query, self.router.context.call_timeout()).await.ok()
    }

    /// Repeats an attempt for as long as the voter may become able to run the query, but not beyond `patience` or the
    /// request's deadline.
    async fn wait_for_voter(
        &self,
        group: GroupId,
        node: NodeId,
        query: &Bytes,
        patience: Duration,
    ) -> Result<Reply, Cause> {
        let router = self.router;
        let mut backoff = router.context.backoff(patience.min(self.backoff.remaining()));

        while !router.network.reach.is_unreachable(node) {
            let limit = self.attempt_limit(false).map_err(|error| error.root_cause())?;

            match router.attempt_read(group, node, ReadMode::Follower, query.clone(), limit).await {
                Ok(reply) => return decode_partition_reply(&reply).map_err(|error| error.root_cause()),
                Err(miss) if is_passing(miss.problem.cause) && backoff.pause().await => {}
                Err(miss) => return Err(miss.problem.cause),
            }
        }
        Err(Cause::Unreachable)
    }
}

/// Whether a replica that has failed with this cause has not replied to the query, and may soon be able to.
const fn is_passing(cause: Cause) -> bool {
    let lacks_leader = matches!(cause, Cause::NotLeader | Cause::NoLeader | Cause::LeaderChanged);
    lacks_leader || matches!(cause, Cause::NotReady | Cause::Overloaded | Cause::TimedOut | Cause::Interrupted)
}

impl GroupClient {
    /// Makes one linearizable attempt at one replica. Returns `None` if that replica does not serve the key now.
    pub(crate) fn query_replica(&self, group: GroupId, node: NodeId, query: Bytes) -> BoxFuture<'_, Option<Reply>> {
        Box::pin(async move {
            let router = &*self.router;
            if router.network.reach.is_unreachable(node) {
                return None;
            }

            let reply = router.attempt_read(group, node, ReadMode::Follower, query, AttemptLimit::NONE).await.ok()?;
            decode_partition_reply(&reply).ok().filter(|reply| !matches!(reply, Reply::Elsewhere(_)))
        })
    }
}

impl Router {
    /// Notifies a replica that a query on which it has failed works elsewhere. The caller does not wait for that.
    fn report_suspicion(&self, group: GroupId, node: NodeId, query: &Bytes) {
        let handle = self.node.group(group);
        let report = encode(&Query::Suspect(query.clone()));

        if node == self.local.node_id() {
            drop(handle.read(ReadMode::Follower, report));
        } else {
            drop(handle.read_on(node, ReadMode::Follower, report));
        }
    }
}

fn no_sound_replica(group: GroupId) -> Problem {
    let details = format!("each replica of partition {group} is quarantined or unavailable; see the cluster's status");
    Problem::new(Cause::Corrupt, details)
}

pub(super) fn query_response(reply: Reply) -> Result<Bytes, RequestError> {
    let problem = match reply {
        Reply::QueryFailed(kind, text) => Problem::new(cause_of_failure(kind), text),
        Reply::Rejected(rejection) => Problem::new(Cause::MachineFailed, rejection),
        reply => return response(reply),
    };

    Err(problem.into_failed())
}

const fn cause_of_failure(kind: QueryFailure) -> Cause {
    match kind {
        QueryFailure::BadQuery => Cause::InvalidRequest,
        QueryFailure::CannotScan => Cause::Unsupported,
        QueryFailure::NoSpace => Cause::DiskFull,
        QueryFailure::Quarantined | QueryFailure::Unexplained => Cause::MachineFailed,
    }
}
