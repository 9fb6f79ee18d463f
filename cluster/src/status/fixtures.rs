//! Builds the status of a cluster that does not run, for the tests of its presentations.

use super::ClusterStatus;
use super::problems::{self, RequestFailures};
use crate::catalog::{Head, Usage, bootstrap};
use crate::config::{ClusterConfig, NodeSpec};
use crate::controller::{NodeReport, Survey, View};
use crate::range::map::RangeMap;
use crate::scheduler::{OperationReason, OperationState, OperationStatus};
use bytes::Bytes;
use raftyard_node::{GroupId, NodeId};
use std::time::{Duration, SystemTime};

/// The inputs of a status. They describe a healthy cluster until a test changes them.
pub(crate) struct Inputs {
    pub(crate) head: Head,
    pub(crate) view: View,
    pub(crate) survey: Survey,
}

impl Inputs {
    pub(crate) fn new(nodes: u16, splits: impl IntoIterator<Item = impl Into<Bytes>>) -> Inputs {
        let spec = |id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], 7000 + id).into());
        let mut config = ClusterConfig::new((1..=nodes).map(spec));
        config.initial_splits = splits.into_iter().map(Into::into).collect();
        let catalog = bootstrap(&config);

        let mut survey = Survey::default();
        let mut entries: Vec<_> = catalog.entries.into_values().collect();
        for (index, entry) in (0..).zip(&mut entries) {
            entry.usage = Some(Usage { bytes: (64 + index / 700 % 61) << 20, load: 0 });
            survey.loads.insert((entry.descriptor.group, entry.wanted[0]), index / 900 % 17);
            survey.leaders.insert(entry.descriptor.group, (entry.wanted[0], Vec::new()));
        }

        let mut view = View::default();
        view.entries = RangeMap::restore(entries);
        view.alive = catalog.head.nodes.keys().copied().collect();
        view.catalog_leader = Some(NodeId(1));

        let report = || NodeReport { io_driver: Some("epoll".to_owned()), ..NodeReport::default() };
        survey.reports = view.alive.iter().map(|node| (*node, report())).collect();
        Inputs { head: catalog.head, view, survey }
    }

    pub(crate) fn status(&self) -> ClusterStatus {
        let mut status = ClusterStatus::blank(NodeId(1), SystemTime::UNIX_EPOCH, ClusterConfig::new([]).shared());
        status.catalog.is_reachable = true;
        status.catalog.age = Some(Duration::ZERO);

        status.assemble(&self.view, &self.head, None, Some(&self.survey));
        find_problems(&mut status);
        status
    }
}

pub(crate) fn find_problems(status: &mut ClusterStatus) {
    status.problems = problems::find(status, &RequestFailures::new());
}

pub(crate) fn add_operations(status: &mut ClusterStatus, state: OperationState, count: usize) {
    let operation = |index: u64| OperationStatus {
        group: GroupId(2 + index),
        reason: OperationReason::Repair,
        state,
        targets: vec![NodeId(1)],
        remaining: None,
        failures: (index % 2) as u32,
        bytes_done: (index % 4 + 1) << 24,
        bytes: 5 << 24,
    };

    status.operations.extend((0..count as u64).map(operation));
    status.operation_counts.push((state, count));
}
