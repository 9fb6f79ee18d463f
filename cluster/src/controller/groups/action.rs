//! Decides how to bring a replica in line with the data that this node's store has for its partition.

use raftyard_node::entries::LogIndex;
use raftyard_node::status::{GroupStatus, RoleName};

/// The next step for a replica that is not obsolete.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action<'a, State> {
    /// Create the replica over the state that a split or the bootstrap has stored.
    Adopt(State),
    /// Create an empty replica.
    Join,
    Restart(&'a GroupStatus),
    /// The replica has opened empty, and the store has received the partition's data since.
    ReopenWithData(&'a GroupStatus),
    /// A replacement has opened with the data of its predecessor, just before that data was deleted.
    ReopenEmpty,
    Serve(&'a GroupStatus),
    AwaitSnapshot,
}

/// `replica` is the status of this node's replica, and `stored` is the partition's state in the store. `has_data` is
/// whether the replica uses that state.
pub(super) fn next_action<State>(
    replica: Option<&GroupStatus>,
    stored: Option<State>,
    has_data: bool,
) -> Action<'_, State> {
    let Some(status) = replica else {
        return stored.map_or(Action::Join, Action::Adopt);
    };

    match stored {
        _ if status.role == RoleName::Failed => Action::Restart(status),
        Some(_) if has_data => Action::Serve(status),
        Some(_) => Action::ReopenWithData(status),
        None if status.applied_index > LogIndex(0) => Action::ReopenEmpty,
        None => Action::AwaitSnapshot,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steps::tests::status;

    #[test]
    fn a_replica_serves_only_if_it_runs_on_the_stored_data() {
        let running = status(&[1], &[], 0);
        let failed = GroupStatus { role: RoleName::Failed, ..running.clone() };
        let empty = GroupStatus { applied_index: LogIndex(0), ..running.clone() };

        let cases = [
            (None, None, false, Action::Join),
            (None, Some("state"), false, Action::Adopt("state")),
            (Some(&failed), Some("state"), true, Action::Restart(&failed)),
            (Some(&failed), None, false, Action::Restart(&failed)),
            (Some(&empty), None, false, Action::AwaitSnapshot),
            (Some(&empty), Some("state"), false, Action::ReopenWithData(&empty)),
            (Some(&running), None, true, Action::ReopenEmpty),
            (Some(&running), Some("state"), true, Action::Serve(&running)),
        ];
        for (replica, stored, has_data, expected) in cases {
            assert_eq!(next_action(replica, stored, has_data), expected);
        }
    }
}
