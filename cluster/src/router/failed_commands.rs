//! Finds out whether a command on which the leader has failed has had no effect.
//!
//! Each replica runs the command itself, so the leader may be the only one that has failed. If the replicas differ, a
//! comparison keeps the data of the majority. The failure is therefore final only if a majority has failed too.

use super::retries::Attempts;
use crate::codec::encode;
use crate::error::RequestError;
use crate::partition::{FailedCommand, Query, Reply};
use crate::problem::Problem;
use futures_util::stream::{FuturesUnordered, StreamExt};
use raftyard_node::errors::Cause;
use std::collections::BTreeSet;

impl Attempts<'_> {
    /// Returns the error for the caller.
    pub(super) async fn confirm_failure(&mut self, failure: &FailedCommand) -> RequestError {
        let FailedCommand { group, index, error, needs_space, .. } = failure;
        let cause = if *needs_space { Cause::DiskFull } else { Cause::CommandFailed };

        // A failed command leaves no session, so an earlier attempt that is still in flight would run again.
        let doubt = if self.may_be_applied {
            "an earlier attempt of this request may succeed".to_owned()
        } else if self.has_majority_failed(failure).await {
            return Problem::new(cause, error).into_failed();
        } else {
            format!(
                "no majority has confirmed the failure of entry {index} in partition {group}; check the cluster's status"
            )
        };

        self.may_be_applied = true;
        Problem::new(cause, format_args!("{error} (on the leader, but {doubt})")).into_unknown()
    }

    async fn has_majority_failed(&self, failure: &FailedCommand) -> bool {
        let query = encode(&Query::HasFailed(failure.index));
        let ask = async |node| (node, self.ask_voter(failure.group, node, &query).await);
        let mut replies: FuturesUnordered<_> = failure.members.possible_leaders().into_iter().map(ask).collect();

        let configuration = &failure.members.configuration;
        let mut failed = BTreeSet::new();

        while let Some((node, reply)) = replies.next().await {
            if matches!(reply, Some(Reply::HasFailed(true))) {
                failed.insert(node);
            }

            let has_failed = |replica| configuration.node_of(replica).is_some_and(|node| failed.contains(&node));
            if configuration.has_quorum(has_failed) {
                return true;
            }
        }
        false
    }
}
