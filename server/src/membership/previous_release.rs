//! Supports the nodes and the operator commands of release 0.1.5, and recognises older releases in order to reject them.
//!
//! A cluster of 0.1.5 can have a lower feature level than its nodes, until the operator finalises an earlier upgrade.
//! Its nodes can apply all entries of this release even then, so this release always uses every feature.

use super::protocol::ClusterStatus;
use super::topology::{Id, LEVEL};
use serde::{Deserialize, Serialize};

/// The end of a rejection for lack of memory. `raftyard cluster --force` of 0.1.5 recognises the rejection by this text.
pub(super) const FORCE_HINT: &str = "; --force makes the change anyway";

/// The versions that the releases before 0.1.5 report.
const OLDER_VERSIONS: [&str; 5] = ["0.1.0", "0.1.1", "0.1.2", "0.1.3", "0.1.4"];

/// The fields of a report that only 0.1.5 reads.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ReportFields {
    /// The level that the sender's logs need. A node of 0.1.5 raises its cluster to this level.
    log_level: u32,
}

/// The fields of a status that the operator commands of 0.1.5 read, and that its manual shows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StatusFields {
    not_upgraded: Vec<Id>,
    upgrade: Upgrade,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Upgrade {
    feature_level: u32,
    supported_level: u32,
    /// Whether the nodes can return to a release with a lower level.
    can_downgrade: bool,
    older_nodes: Vec<Id>,
}

impl Default for ReportFields {
    fn default() -> ReportFields {
        ReportFields { log_level: LEVEL }
    }
}

impl Default for Upgrade {
    fn default() -> Upgrade {
        Upgrade { feature_level: LEVEL, supported_level: LEVEL, can_downgrade: false, older_nodes: Vec::new() }
    }
}

/// Whether a node's version is older than 0.1.5.
pub(super) fn is_older(version: &str) -> bool {
    OLDER_VERSIONS.contains(&version)
}

/// Whether a status comes from a cluster in which no responding node runs 0.1.5 or later.
pub(crate) fn is_older_cluster(status: &ClusterStatus) -> bool {
    let mut versions = status.nodes.iter().map(|node| &node.version).filter(|version| !version.is_empty()).peekable();
    versions.peek().is_some() && versions.all(|version| is_older(version))
}

/// Whether a Redis error comes from release 0.1.0, which lacks the command `RAFTYARD`.
pub(super) fn is_first_release(error: &str) -> bool {
    error.starts_with("ERR unknown command")
}

#[cfg(test)]
mod tests {
    use super::super::cluster_state::ClusterState;
    use super::super::data_dir::Record;
    use super::super::protocol::Identity;
    use super::super::topology::Topology;
    use super::super::{View, status};
    use crate::slots::Slots;
    use serde_json::{json, to_value};
    use std::time::Instant;

    #[test]
    fn reports_and_statuses_show_the_previous_release_a_finalised_cluster() {
        let topology = Topology::implied(&[1].into(), Slots::new(1));
        let record = Record { node: 1, topology: Some(topology.clone().into()), ..Record::default() };
        let node = ClusterState::new(Identity::of_test(1), &record, Instant::now());
        assert_eq!(to_value(&node.own).unwrap()["log_level"], 6);

        let status = to_value(status::of_cluster(&node, &topology, &View::default(), Instant::now())).unwrap();
        let upgrade = json!({ "feature_level": 6, "supported_level": 6, "can_downgrade": false, "older_nodes": [] });
        assert_eq!((&status["not_upgraded"], &status["upgrade"]), (&json!([]), &upgrade));
    }
}
