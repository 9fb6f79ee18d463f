//! Collects what a node has observed about its own replicas, for the status and for the errors of backups.

use super::Auditor;
use super::calls::list_doubts;
use crate::codec::Tagged;
use crate::controller::messages::take_message;
use crate::erased::concurrent::join_all;
use crate::error::RequestError;
use crate::problem::Problem;
use crate::quarantine::{Observation, Stop};
use crate::router::GroupClient;
use raftyard_node::GroupId;
use raftyard_node::entries::LogIndex;
use raftyard_node::errors::Cause;
use raftyard_node::status::GroupStatus;

/// The size of the observations that a node sends if only one partition is of interest.
const EXCERPT_BYTES_MAX: usize = 16 << 10;

pub(super) type Observations = Vec<(GroupId, Observation)>;

impl Auditor {
    /// Remembers the failure of a replica, whose status no longer shows that failure after a restart.
    pub(super) fn note_failure(&self, status: &GroupStatus) {
        if let Some(failure) = status.failure.as_ref().filter(|failure| failure.index > LogIndex(0)) {
            self.integrity.note_stop(status.group, Stop::new(failure.index, &failure.reason));
        }
    }

    /// Returns as many observations as fit into a message, the most serious first.
    pub(super) fn observations(&self, bytes_max: usize) -> Observations {
        let stops = self.integrity.stops().into_iter().map(|(group, stop)| (group, Observation::Stopped(stop)));
        let copies = self.integrity.unchecked_copies().into_iter().map(|group| (group, Observation::UncheckedCopy));

        take_observations(bytes_max, stops.chain(self.observed_differences()).chain(copies))
    }
}

/// Measures each observation with the names of its fields, because it is sent in that form.
fn take_observations(bytes_max: usize, mut all: impl Iterator<Item = (GroupId, Observation)>) -> Observations {
    let taken = take_message(bytes_max, || all.next().map(Tagged));
    taken.into_iter().map(|Tagged(observation)| observation).collect()
}

/// Replaces the error of a request for `key` if so many voters have stopped on an entry that no retry can help.
pub(crate) async fn explain_stop<T>(
    groups: &GroupClient,
    key: &[u8],
    result: Result<T, RequestError>,
) -> Result<T, RequestError> {
    let Err(error) = result else { return result };
    let Some(partition) = groups.routes().locate_key(key) else { return Err(error) };

    let group = partition.group;
    let observations = observe_partition(groups, group).await;
    let stops: Vec<Stop> = observations.into_iter().filter_map(Observation::stop).collect();

    match stops.iter().min().filter(|_| stops.len() * 2 >= partition.nodes.len()) {
        Some(Stop { index, error }) => {
            let details = format!("partition {group} has stopped on entry {index} ({error}); see the cluster's status");
            Err(Problem::new(Cause::MachineFailed, details).into_failed())
        }
        None => Err(error),
    }
}

/// Asks the voters of one partition.
pub(in crate::controller) async fn observe_partition(groups: &GroupClient, group: GroupId) -> Vec<Observation> {
    let voters = groups.routes().locate_group(group).map(|to| to.nodes).unwrap_or_default();
    let replies = join_all(voters.iter().map(|node| list_doubts(groups.network(), *node, EXCERPT_BYTES_MAX))).await;

    let observations = replies.into_iter().flatten().flat_map(|doubts| doubts.observations);
    observations.filter(|(own, _)| *own == group).map(|(_, observation)| observation).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use crate::controller::messages::ListFields;

    #[test]
    fn many_observations_fit_into_a_reply() {
        let all = (1..10_000).map(|group| (GroupId(group), Observation::UncheckedCopy));
        let observations = take_observations(4096, all);

        let reply = encode(&Tagged(ListFields { observations }));
        assert!((3000..4200).contains(&reply.len()), "the reply has {} bytes", reply.len());
    }
}
