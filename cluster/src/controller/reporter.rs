//! Reports the ranges, members, sizes and loads of this node's partitions to the catalog, in batches.

use super::client::CatalogClient;
use super::messages::take_message;
use super::warnings::Warnings;
use crate::catalog::{Command, Report, Usage};
use crate::config::FRESH_FOR;
use crate::context::NodeContext;
use crate::erased::OrderedMap;
use crate::error::OperationError;
use crate::local::LocalGroups;
use crate::lock::lock;
use crate::partition::Record;
use crate::range::map::Versioned;
use crate::router::NodeViews;
use crate::settings::SharedSettings;
use raftyard_node::GroupId;
use raftyard_node::errors::Cause;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The number of poll intervals after which a follower reports what its leader has not.
const FOLLOWERS_REPORT_AFTER: u32 = 2;
/// A node collects reports for the poll interval divided by this number before it sends them.
const REPORT_DELAY_DIVISOR: u32 = 25;

pub(super) struct Reporter {
    context: NodeContext,
    local: LocalGroups,
    catalog: Arc<CatalogClient>,
    /// The newest unsent report of each partition.
    queue: Mutex<OrderedMap<GroupId, Report>>,
    has_reports: (flume::Sender<()>, flume::Receiver<()>),
}

impl Reporter {
    pub(super) fn new(views: &NodeViews, catalog: &Arc<CatalogClient>) -> Reporter {
        Reporter {
            context: views.context.clone(),
            local: views.local.clone(),
            catalog: Arc::clone(catalog),
            queue: Mutex::default(),
            has_reports: flume::bounded(1),
        }
    }

    /// Reports a local partition that is newer than its entry. Returns whether the catalog is known to be up to date.
    pub(super) fn report_if_newer(&self, group: GroupId, waited: Duration) -> bool {
        let Some(hosted) = self.local.hosted(group) else { return true };

        let version = (hosted.record.descriptor.generation, hosted.record.members.index);
        if self.catalog.view().entries.get(group).is_some_and(|entry| entry.version() >= version) {
            return true;
        }

        let has_read = self.catalog.view().complete_at.is_some();
        let leads = self.local.activities().get(group).leads;
        if has_read && (leads || waited >= self.context.poll_interval() * FOLLOWERS_REPORT_AFTER) {
            self.report(&hosted.record, None);
        }
        false
    }

    pub(super) fn report(&self, record: &Record, usage: Option<Usage>) {
        let mut report = Report { descriptor: record.descriptor.clone(), members: record.members.clone(), usage };

        let mut queue = lock(&self.queue);
        if let Some(queued) = queue.get(&record.group()) {
            report.inherit_usage(queued);
        }
        queue.insert(record.group(), report);

        let _ = self.has_reports.0.try_send(());
    }

    pub(super) async fn run(&self, warnings: &Warnings) {
        let context = &self.context;

        while self.has_reports.1.recv_async().await.is_ok() {
            while !self.catalog.is_established() {
                context.sleep(context.poll_interval()).await;
            }

            // After a split, the catalog's writes then usually follow the child's election instead of delaying it.
            context.sleep(context.poll_interval() / REPORT_DELAY_DIVISOR).await;

            while let Some(batch) = self.take_batch() {
                self.send(batch, warnings).await;
            }
        }
    }

    fn take_batch(&self) -> Option<Vec<Report>> {
        let mut queue = lock(&self.queue);
        let batch = take_message(self.catalog.message_bytes(), || queue.pop_first().map(|(_, report)| report));
        (!batch.is_empty()).then_some(batch)
    }

    /// A report that can never fit into the catalog's log is dropped, so that it does not hold up the others.
    async fn send(&self, batch: Vec<Report>, warnings: &Warnings) {
        let context = &self.context;
        let mut batches = vec![batch];

        while let Some(mut batch) = batches.pop() {
            let command = Command::ReportWithMoves(batch.clone());

            match self.catalog.command(&command, context.poll_interval() * FRESH_FOR).await {
                Ok(_) => {}
                Err(OperationError::Request(error)) if error.root_cause() == Cause::TooLarge && batch.len() > 1 => {
                    let second_half = batch.split_off(batch.len() / 2);
                    batches.extend([second_half, batch]);
                }
                Err(OperationError::Request(error)) if error.root_cause() == Cause::TooLarge => {
                    warnings.log(&format!("cannot report a partition with long keys; raise entry_bytes_max: {error}"));
                }
                Err(_) => {
                    self.requeue(batch.into_iter().chain(batches.drain(..).flatten()));
                    context.sleep(context.poll_interval()).await;
                }
            }
        }
    }

    fn requeue(&self, reports: impl Iterator<Item = Report>) {
        let mut queue = lock(&self.queue);
        for report in reports {
            queue.entry(report.descriptor.group).and_modify(|newer| newer.inherit_usage(&report)).or_insert(report);
        }
    }
}

/// Whether a change in size or load is large enough for a report.
pub(super) fn is_worth_reporting(settings: &SharedSettings, old: Usage, new: Usage) -> bool {
    let SharedSettings { split_bytes, merge_bytes, split_load, .. } = *settings;
    let differs = |old: u64, new: u64, floor: u64| old.abs_diff(new) > floor.max(old / 4);

    // A full node finds its outdated data by comparing it with these sizes, however small its partitions are. Only a
    // growth can raise a size again, so this causes few reports.
    let growth_floor = if merge_bytes > 0 { merge_bytes / 8 } else { split_bytes / 64 };
    let bytes_floor = if new.bytes < old.bytes { 0 } else { growth_floor };
    let has_crossed_limit = (old.bytes > split_bytes) != (new.bytes > split_bytes);

    differs(old.bytes, new.bytes, bytes_floor) || differs(old.load, new.load, split_load / 16) || has_crossed_limit
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::config;

    #[test]
    fn only_a_large_change_or_a_crossed_limit_is_reported() {
        let settings = SharedSettings { split_bytes: 1000, merge_bytes: 80, split_load: 320, ..config(&[]).shared() };
        let cases = [
            ("a few bytes", [0, 0], [10, 0], false),
            ("more bytes", [0, 0], [11, 0], true),
            ("the deletion of a few bytes", [10, 0], [0, 0], true),
            ("a quarter", [400, 0], [500, 0], false),
            ("more than a quarter", [400, 0], [299, 0], true),
            ("across the limit", [1000, 0], [1001, 0], true),
            ("a little load", [0, 0], [0, 20], false),
            ("more load", [0, 0], [0, 21], true),
        ];

        for (name, old, new, expected) in cases {
            let usage = |[bytes, load]: [u64; 2]| Usage { bytes, load };
            assert_eq!(is_worth_reporting(&settings, usage(old), usage(new)), expected, "{name}");
        }
    }
}
