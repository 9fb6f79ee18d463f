//! Summarises a judgement, for the simulator's checks.

use super::Judgement;
use crate::vitals::{Finding, NodeCondition};

impl Judgement {
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::from_iter(self.is_outage.then_some(Finding::Outage));
        findings.extend(self.changes.iter().filter(|(_, is_down)| *is_down).map(|(node, _)| Finding::Down(*node)));

        for host in &self.hosts {
            let condition = self.diagnoses[&host.id].condition;
            let has_failed = !condition.is_working() || !host.is_working || host.is_full;

            // A new leader draws no conclusion from silence until every node has had the time to poll.
            if has_failed && (self.is_complete || condition != NodeCondition::Silent) {
                findings.push(Finding::Failed(host.id, condition));
            }
            if !host.broken.is_empty() || !host.cut_from.is_empty() {
                findings.push(Finding::Impaired(host.id));
            }
        }

        findings
    }
}
