//! Detects nodes whose version cannot apply the commands in the cluster's logs.
//!
//! A replica on such a node stops at the first unknown command, so it would count as a copy without being one.

use super::Membership;
use super::cluster_state::ClusterState;
use super::protocol::Identity;
use super::topology::{EXTENDED_LEVEL, Id, METER_LEVEL, RESHARD_LEVEL};
use crate::layout::Layout;
use crate::machine::command::Rules;

pub(super) const TOO_OLD: &str =
    "its version cannot apply some commands in the cluster's logs: upgrade it to the version of the other nodes";

impl Membership {
    /// The level that a node needs in order to apply this node's logs.
    pub(super) fn log_level(&self) -> u32 {
        match self.applied_rules.newest() {
            Rules::Unmetered => 0,
            Rules::Metered => METER_LEVEL,
            Rules::Extended | Rules::Restricted => EXTENDED_LEVEL,
        }
    }
}

/// Fails if a node that is about to be added cannot apply the logs.
pub(super) fn check_joining(cluster_state: &ClusterState, joining: &Identity) -> Result<(), String> {
    if joining.level >= required_level(cluster_state) {
        return Ok(());
    }
    Err(format!("the node at {} cannot join, because {TOO_OLD}", joining.address.clients))
}

/// Returns whether a running member cannot apply the logs, which happens after a downgrade.
pub(super) fn is_too_old(cluster_state: &ClusterState, id: Id) -> bool {
    cluster_state.is_up(id) && cluster_state.level(id).is_some_and(|level| level < required_level(cluster_state))
}

/// The level that a member must have, because the cluster has enabled or used its features.
pub(super) fn required_level(cluster_state: &ClusterState) -> u32 {
    let enabled = cluster_state.own.topology.as_ref().and_then(|topology| topology.feature_level);
    let resharded = cluster_state.layout().is_some_and(Layout::was_resharded).then_some(RESHARD_LEVEL);
    let reports = cluster_state.addresses.keys().filter_map(|id| cluster_state.report(*id));
    reports.map(|report| report.log_level).chain(enabled).chain(resharded).fold(cluster_state.own.log_level, u32::max)
}

#[cfg(test)]
mod tests {
    use super::super::data_dir::Record;
    use super::super::protocol::{Change, Report};
    use super::super::topology::Topology;
    use super::super::{Phase, View, changes, status};
    use super::*;
    use crate::slots::Slots;
    use std::time::Instant;

    fn topology() -> Topology {
        Topology::implied(&[1, 2, 3].into(), Slots::new(1))
    }

    fn member(id: Id, level: u32) -> ClusterState {
        let record = Record { node: id, topology: Some(topology().into()), ..Record::default() };
        ClusterState::new(Identity { level, ..Identity::of_test(id) }, &record, Instant::now())
    }

    /// Node 1, which has heard from node 2 with these logs and from node 3 of the previous release.
    fn coordinator(log_level: u32) -> ClusterState {
        let mut cluster_state = member(1, EXTENDED_LEVEL);
        for (id, level, log_level) in [(2, EXTENDED_LEVEL, log_level), (3, METER_LEVEL, 0)] {
            let report = Report { phase: Phase::Serving, log_level, ..member(id, level).own };
            cluster_state.addresses.insert(id, report.identity.address.clone());
            cluster_state.handle_report(report.identity.address.clients.clone(), Ok(report));
        }
        cluster_state
    }

    #[test]
    fn an_older_node_joins_only_if_it_can_apply_the_logs_of_all_members() {
        for change in [Change::Add { address: String::new() }, Change::Replace { node: 3, address: None }] {
            let refusal = |level, log_level| {
                let joining = Report { phase: Phase::Waiting(String::new()), topology: None, ..member(4, level).own };
                changes::edit(&coordinator(log_level), &topology(), change.clone(), Some(joining)).err()
            };
            assert_eq!(refusal(METER_LEVEL, METER_LEVEL), None);
            assert_eq!(refusal(EXTENDED_LEVEL, EXTENDED_LEVEL), None);
            assert!(refusal(METER_LEVEL, EXTENDED_LEVEL).is_some_and(|why| why.ends_with(TOO_OLD)));
        }
    }

    #[test]
    fn the_status_names_a_downgraded_member_that_cannot_apply_the_logs() {
        for (log_level, trouble) in [(METER_LEVEL, None), (EXTENDED_LEVEL, Some(TOO_OLD))] {
            let status = status::of_cluster(&coordinator(log_level), &topology(), &View::default(), Instant::now());
            assert_eq!([1, 2].map(|index| status.nodes[index].trouble.as_deref()), [None, trouble]);
        }
    }
}
